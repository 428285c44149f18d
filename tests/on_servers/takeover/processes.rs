//! Which processes count as dead, and which of their leases outlive them.

use std::time::Duration;

use lockattr::Locker;
use lockattr::store::{Fault, FaultStore, SqliteStore, Verb};
use rustix::process::{Pid, Signal, WaitOptions, waitpid};

use super::fixture::{Call, Fixture, KEY, Settings, journals_of, wait_until};
use super::holder::{Action, Holder};

#[tokio::test]
async fn a_stopped_holder_keeps_its_lock_until_it_is_killed() {
    let Fixture { settings, .. } = &Fixture::sqlite();
    let mut holder = Holder::start(settings, &[Call::Exclusive]).await;
    holder.process.signal(Signal::STOP);
    waitpid(Some(Pid::from_child(&holder.process.0)), WaitOptions::UNTRACED).unwrap();
    settings.assert_busy(Call::Exclusive).await;
    holder.kill();
    assert!(settings.acquire_if_free(Call::Exclusive).await.is_some());
}

#[tokio::test]
async fn a_holder_that_exits_on_a_signal_frees_its_lock() {
    let Fixture { settings, .. } = &Fixture::sqlite();
    let mut holder = Holder::start(settings, &[Call::Exclusive]).await;
    // Not SIGINT, which a shell makes its background jobs ignore.
    holder.process.signal(Signal::TERM);
    assert!(!holder.process.0.wait().unwrap().success());
    assert!(settings.acquire_if_free(Call::Exclusive).await.is_some());
}

#[tokio::test]
async fn another_locker_of_the_same_process_keeps_its_lock() {
    let Fixture { settings, .. } = &Fixture::sqlite();
    let guard = settings.acquire(Call::Exclusive).await;
    settings.assert_busy(Call::Exclusive).await;
    guard.release().await.unwrap();
}

async fn assert_descendant_keeps_the_lock(action: Action) {
    let Fixture { settings, .. } = &Fixture::sqlite();
    let mut holder = Holder::start_with(settings, &[Call::Exclusive], action).await;
    holder.kill();
    settings.assert_busy(Call::Exclusive).await;
    drop(holder);
    settings.acquire(Call::Exclusive).await.release().await.unwrap();
}

#[tokio::test]
async fn a_forked_child_keeps_the_lock_until_it_exits() {
    assert_descendant_keeps_the_lock(Action::Fork).await;
}

#[tokio::test]
async fn a_command_with_the_takeover_lock_keeps_the_lock_until_it_exits() {
    assert_descendant_keeps_the_lock(Action::SpawnWithLock).await;
}

#[tokio::test]
async fn an_ordinary_command_does_not_keep_the_lock() {
    let Fixture { settings, .. } = &Fixture::sqlite();
    let mut holder = Holder::start_with(settings, &[Call::Exclusive], Action::Spawn).await;
    holder.kill();
    assert!(settings.acquire_if_free(Call::Exclusive).await.is_some());
}

#[tokio::test]
async fn a_fork_that_drops_its_locker_leaves_the_parents_journal_alone() {
    let Fixture { settings, .. } = &Fixture::sqlite();
    let mut holder = Holder::start_with(settings, &[Call::Exclusive], Action::DropInFork).await;
    settings.assert_busy(Call::Exclusive).await;
    holder.kill();
    assert!(settings.acquire_if_free(Call::Exclusive).await.is_some());
}

/// Asserts that the lease of `call` stays, although another lease of the same process is taken over.
async fn assert_lease_outlives_its_process(call: Call, action: Action) {
    let fixture = Fixture::sqlite();
    let mut holder = Holder::start_with(&fixture.settings, &[call, Call::OtherKey], action).await;
    holder.kill();
    let _other = fixture.settings.acquire_if_free(Call::OtherKey).await.unwrap();
    wait_until(async || journals_of(fixture.takeover_dir(), holder.pid()).is_empty()).await;
    fixture.settings.assert_busy(Call::Exclusive).await;
}

#[tokio::test]
async fn a_ticket_outlives_its_process() {
    assert_lease_outlives_its_process(Call::Exclusive, Action::Detach).await;
}

#[tokio::test]
async fn a_lease_without_renewal_outlives_its_process() {
    assert_lease_outlives_its_process(Call::WithoutRenewal, Action::Hold).await;
}

#[tokio::test]
async fn a_holder_with_a_lock_delay_is_not_taken_over() {
    let Fixture { settings, .. } = &Fixture::sqlite();
    let delayed = Settings { lock_delay: Duration::from_millis(1), ..settings.clone() };
    Holder::start(&delayed, &[Call::Exclusive]).await.kill();
    settings.assert_busy(Call::Exclusive).await;
}

#[tokio::test]
async fn a_caller_with_a_lock_delay_takes_nothing_over() {
    let Fixture { settings, .. } = &Fixture::sqlite();
    Holder::start(settings, &[Call::Exclusive]).await.kill();
    let delayed = Settings { lock_delay: Duration::from_millis(1), ..settings.clone() };
    delayed.assert_busy(Call::Exclusive).await;
    assert!(settings.acquire_if_free(Call::Exclusive).await.is_some());
}

#[tokio::test]
async fn a_holder_without_a_journal_is_not_taken_over() {
    let Fixture { settings, .. } = &Fixture::sqlite();
    Holder::start(&settings.without_directory(), &[Call::Exclusive]).await.kill();
    settings.assert_busy(Call::Exclusive).await;
}

#[tokio::test]
async fn a_late_takeover_does_not_free_the_next_holders_lock() {
    let fixture = Fixture::sqlite();
    let settings = &fixture.settings;
    let mut holder = Holder::start(settings, &[Call::ShortLease, Call::OtherKey]).await;
    holder.kill();
    let next = settings.without_directory().acquire(Call::Exclusive).await;
    let _other = settings.acquire_if_free(Call::OtherKey).await.unwrap();
    wait_until(async || journals_of(fixture.takeover_dir(), holder.pid()).is_empty()).await;
    settings.assert_busy(Call::Exclusive).await;
    next.release().await.unwrap();
}

#[tokio::test]
async fn a_failed_release_does_not_fail_the_call_and_is_retried() {
    let fixture = Fixture::sqlite();
    let mut holder = Holder::start(&fixture.settings, &[Call::Exclusive]).await;
    holder.kill();
    let store = FaultStore::new(SqliteStore::open(fixture.path("locks.db")).await.unwrap());
    store.faults().always(Verb::Release, Fault::LoseRequest);
    let locker = fixture.settings.apply(Locker::new(store.clone()));
    assert!(Call::Exclusive.request(&locker).acquire_if_free().await.unwrap().is_none());
    assert_eq!(journals_of(fixture.takeover_dir(), holder.pid()).len(), 1);
    store.faults().always(Verb::Release, Fault::LateAnswer(Duration::ZERO));
    fixture.settings.wait_until_not_held(KEY).await;
}

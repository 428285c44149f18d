//! What a takeover frees and what it leaves, on any store.

use std::pin::pin;
use std::time::Duration;

use lockattr::Wait;
use lockattr::lease::RunOutcome;
use tokio::time::timeout;

use super::fixture::{Call, Fixture, KEY, Settings, before_expiry};
use super::holder::Holder;

/// Long enough for a waiter to have joined the store's queue.
const QUEUEING_TIME: Duration = Duration::from_secs(1);

pub(super) async fn a_new_call_without_a_wait_gets_the_key(Fixture { settings, .. }: &Fixture) {
    let mut holder = Holder::start(settings, &[Call::Exclusive]).await;
    let locker = settings.connect().await;
    assert!(Call::Exclusive.request(&locker).acquire_if_free().await.unwrap().is_none());
    let dead_token = locker.inspect(KEY).await.unwrap().unwrap().token;
    holder.kill();
    let guard = Call::Exclusive.request(&locker).acquire().await.unwrap();
    assert!(guard.token().get() > dead_token.get());
    assert!(settings.acquire_if_free(Call::Exclusive).await.is_none());
    guard.release().await.unwrap();
}

pub(super) async fn a_queued_waiter_gets_the_key(Fixture { settings, .. }: &Fixture) {
    let mut holder = Holder::start(settings, &[Call::Exclusive]).await;
    let locker = settings.connect().await;
    let mut waiter = pin!(Call::Exclusive.request(&locker).wait(Wait::Forever).acquire());
    assert!(timeout(QUEUEING_TIME, &mut waiter).await.is_err());
    holder.kill();
    before_expiry(waiter).await.unwrap().release().await.unwrap();
}

pub(super) async fn a_call_behind_another_waiter_frees_the_key(Fixture { settings, .. }: &Fixture) {
    let mut holder = Holder::start(settings, &[Call::Exclusive]).await;
    let without_takeover = settings.without_directory().connect().await;
    let locker = settings.connect().await;
    let mut first = pin!(Call::Exclusive.request(&without_takeover).wait(Wait::Forever).acquire());
    assert!(timeout(QUEUEING_TIME, &mut first).await.is_err());
    holder.kill();
    // Either call may get the key first.
    let second = async { drop(Call::Exclusive.request(&locker).acquire_if_free().await.unwrap()) };
    let (first, ()) = tokio::join!(before_expiry(first), second);
    first.unwrap().release().await.unwrap();
}

pub(super) async fn a_campaign_wins(Fixture { settings, .. }: &Fixture) {
    let mut holder = Holder::start(settings, &[Call::Exclusive]).await;
    let locker = settings.connect().await;
    let mut leadership = Call::Exclusive.request(&locker).campaign().unwrap();
    assert!(timeout(QUEUEING_TIME, leadership.changed()).await.is_err());
    holder.kill();
    assert!(before_expiry(leadership.changed()).await.unwrap().is_some());
}

pub(super) async fn several_keys_are_freed(Fixture { settings, .. }: &Fixture) {
    Holder::start(settings, &[Call::BothKeys]).await.kill();
    settings.acquire_if_free(Call::BothKeys).await.unwrap().release().await.unwrap();

    // Each key has a different dead holder.
    let mut first = Holder::start(settings, &[Call::Exclusive]).await;
    Holder::start(settings, &[Call::OtherKey]).await.kill();
    first.kill();
    settings.acquire(Call::BothKeys).await.release().await.unwrap();
}

pub(super) async fn only_a_dead_reader_is_removed(Fixture { settings, .. }: &Fixture) {
    let mut survivor = Holder::start(settings, &[Call::Reader]).await;
    Holder::start(settings, &[Call::Reader]).await.kill();
    settings.assert_busy(Call::Exclusive).await;
    survivor.kill();
    settings.acquire(Call::Exclusive).await.release().await.unwrap();

    Holder::start(settings, &[Call::Exclusive]).await.kill();
    settings.acquire(Call::Reader).await.release().await.unwrap();
}

pub(super) async fn only_a_dead_holders_permit_returns(Fixture { settings, .. }: &Fixture) {
    let _survivor = Holder::start(settings, &[Call::Permit]).await;
    let mut holder = Holder::start(settings, &[Call::Permit]).await;
    assert!(settings.acquire_if_free(Call::Permit).await.is_none());
    holder.kill();
    let guard = settings.acquire_if_free(Call::Permit).await.unwrap();
    settings.assert_busy(Call::Permit).await;
    guard.release().await.unwrap();
}

pub(super) async fn only_a_live_holder_causes_a_mode_conflict(Fixture { settings, .. }: &Fixture) {
    for wait in [Wait::AtMost(Duration::ZERO), Wait::Forever] {
        let mut holder = Holder::start(settings, &[Call::Permit]).await;
        let request = Call::Reader.request(&settings.connect().await).wait(wait);
        let error = before_expiry(request.clone().acquire()).await.unwrap_err();
        assert!(error.to_string().contains("use the same mode"), "{error}");
        holder.kill();
        before_expiry(request.acquire()).await.unwrap().release().await.unwrap();
    }
}

pub(super) async fn no_minimum_hold_starts(Fixture { settings, .. }: &Fixture) {
    Holder::start(settings, &[Call::MinHold]).await.kill();
    settings.acquire_if_free(Call::MinHold).await.unwrap().release().await.unwrap();
    assert!(settings.acquire_if_free(Call::MinHold).await.is_none());
}

pub(super) async fn a_crashed_webhook_reruns(fixture: &Fixture) {
    assert_reruns_once(fixture, Call::Webhook).await;
}

pub(super) async fn a_crashed_job_with_rerun_failed_reruns(fixture: &Fixture) {
    assert_reruns_once(fixture, Call::OncePerWithRerun).await;
}

async fn assert_reruns_once(Fixture { settings, .. }: &Fixture, call: Call) {
    Holder::start(settings, &[call]).await.kill();
    let guard = settings.acquire_if_free(call).await.unwrap();
    guard.mark_success();
    guard.release().await.unwrap();
    assert!(settings.acquire_if_free(call).await.is_none());
}

pub(super) async fn a_plain_window_stays_used(Fixture { settings, .. }: &Fixture) {
    Holder::start(settings, &[Call::OncePer, Call::OtherKey]).await.kill();
    // The takeover of one key releases all of the process's leases.
    let _other = settings.acquire_if_free(Call::OtherKey).await.unwrap();
    settings.wait_until_not_held(KEY).await;
    assert_crash_is_not_done(settings).await;
}

/// Any grant uses the window, so these crashes block the job too.
pub(super) async fn a_crashed_plain_lock_is_not_done(Fixture { settings, .. }: &Fixture) {
    for call in [Call::Exclusive, Call::BothKeys] {
        Holder::start(settings, &[call]).await.kill();
        assert!(settings.acquire_if_free(Call::OncePer).await.is_none());
        settings.wait_until_not_held(KEY).await;
        assert_crash_is_not_done(settings).await;
    }
}

async fn assert_crash_is_not_done(settings: &Settings) {
    let locker = settings.connect().await;
    let error = Call::OncePer.request(&locker).acquire().await.unwrap_err();
    assert!(error.is_busy() && !error.is_done(), "{error}");
    assert_eq!(locker.inspect(KEY).await.unwrap().unwrap().last_run.unwrap().outcome, RunOutcome::Expired);
}

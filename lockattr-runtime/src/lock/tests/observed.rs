//! What a lock reports to the outside: spans, events, counters and its record, without keys and owners.

use std::sync::atomic::AtomicU64;

use tracing::span::{Attributes, Id, Record as Values};
use tracing::{Event, Metadata, Subscriber};

use super::log::Log;
use super::*;
use crate::error::Locked;
use crate::lease::{Holder, Owner};
use crate::options::LockOptions;
use crate::store::{Fault, StoreExt as _, Verb};

pub(super) const TEMPLATE: &str = "user:{email}";
const KEY: &str = "user:ann@example.org";

pub(super) fn user_key() -> Vec<Locked> {
    vec![Locked::new(TEMPLATE, KEY)]
}

pub(super) fn options(expires: Duration, wait: Duration) -> LockOptions {
    LockOptions { expires, wait: Wait::AtMost(wait), ..LockOptions::default() }
}

/// Triggers every reported event: acquired, busy, cancelled, failed renewal, lost and failed release. Returns the first
/// owner.
pub(super) async fn trigger_every_event(locker: &Locker, store: &FaultStore<MemoryStore>) -> String {
    let guard = locker
        .acquire(user_key(), options(SECOND, Duration::ZERO), caller_location())
        .await
        .expect("it is free");
    let owner = guard.hold().leases[0].owner.as_uuid().to_string();

    locker
        .acquire(user_key(), options(SECOND, Duration::ZERO), caller_location())
        .await
        .expect_err("it is held");
    locker.acquire(user_key(), options(SECOND, 2 * SECOND), caller_location()).await.expect_err("it is held");
    let given_up = locker.acquire(user_key(), options(SECOND, 20 * SECOND), caller_location());
    tokio::time::timeout(SECOND, given_up).await.expect_err("it is held");

    store.faults().times(Verb::Renew, 2, Fault::Refuse);
    tokio::time::sleep(2 * SECOND).await;

    store.faults().once(Verb::Release, Fault::LoseRequest);
    guard.release().await.expect_err("it is not confirmed");
    wait_until_free(locker, KEY).await;

    let guard = locker
        .acquire(user_key(), options(SECOND, Duration::ZERO), caller_location())
        .await
        .expect("it is free");
    store.faults().always(Verb::Renew, Fault::Refuse);
    guard.lost().await;

    store.faults().always(Verb::Acquire, Fault::Refuse);
    locker
        .acquire(user_key(), options(SECOND, Duration::ZERO), caller_location())
        .await
        .expect_err("the store fails");

    drop(guard);
    store.faults().heal();
    wait_until_free(locker, KEY).await;

    let mut guard = locker
        .acquire(user_key(), options(SECOND, Duration::ZERO), caller_location())
        .await
        .expect("it is free");
    {
        let mut body = std::pin::pin!(async { tracing::info!("the body's own") });
        std::future::poll_fn(|cx| guard.poll_body(body.as_mut(), cx)).await.expect("it is held");
    }
    guard.release().await.expect("it was ours");
    owner
}

#[tokio::test(start_paused = true)]
async fn spans_and_events_carry_the_template_and_never_the_key_or_the_owner() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, store) = faulty_locker();
    let owner = trigger_every_event(&locker, &store).await;
    let text = log.text();
    assert!(!text.contains("ann@") && !text.contains(&owner), "{text}");
    for expected in [
        "span lock.acquire template=\"user:{email}\" store=\"memory\"",
        "span lock.hold template=\"user:{email}\" store=\"memory\" token=",
        "span lock.release template=\"user:{email}\" store=\"memory\"",
        "event DEBUG in [lock.acquire] message=lock acquired template=\"user:{email}\"",
        "message=lock not acquired template=\"user:{email}\" store=\"memory\" waited=0ns outcome=\"busy\"",
        "outcome=\"timeout\"",
        "message=acquisition cancelled",
        "event DEBUG in [] message=renewal failed, retrying template=\"user:{email}\"",
        "event ERROR in [] message=lock lost: the store is unavailable template=\"user:{email}\" cause=its lease expired",
        "event DEBUG in [lock.release] message=release failed, retrying",
        "event INFO in [lock.hold] message=the body's own",
        "event DEBUG in [lock.release] message=lock released",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_logs_two_lines_plus_one_per_lost_lock() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, store) = faulty_locker();
    let mut guards = Vec::new();
    for key in ["a", "b", "c"] {
        guards.push(locker.lock(key).expires(10 * SECOND).acquire().await.expect("it is free"));
    }
    for verb in [Verb::Acquire, Verb::Renew, Verb::Release] {
        store.faults().always(verb, Fault::Refuse);
    }
    locker.lock("d").wait(5 * SECOND).acquire().await.expect_err("the store fails");
    for guard in &guards {
        guard.lost().await;
    }
    store.faults().heal();
    locker.lock("d").acquire().await.expect("it is free").release().await.expect("it was ours");
    let text = log.text();
    let loud: Vec<_> =
        text.lines().filter(|line| line.contains("event WARN") || line.contains("event ERROR")).collect();
    assert_eq!(loud.len(), 5, "{loud:#?}");
    assert!(loud[0].contains("store unavailable, retrying"), "{}", loud[0]);
    assert!(loud[1..4].iter().all(|line| line.contains("lock lost: the store is unavailable")), "{loud:#?}");
    assert!(loud[4].contains("store recovered") && loud[4].contains("lost=3"), "{}", loud[4]);
}

/// A shorter lease has a shorter renewal timeout.
#[tokio::test(start_paused = true)]
async fn an_unresponsive_store_is_logged_as_unavailable_for_any_ttl() {
    for seconds in [1, 5, 30] {
        let log = Log::default();
        let _default = tracing::subscriber::set_default(log.clone());
        let (locker, store) = faulty_locker();
        store.faults().always(Verb::Renew, Fault::Hang);
        let guard = locker.lock("k").expires(seconds * SECOND).acquire().await.expect("it is free");
        guard.lost().await;
        assert!(
            log.text().contains("event ERROR in [] message=lock lost: the store is unavailable"),
            "{}",
            log.text()
        );
        // Each renewal counts once. The last one may have ended with the lease.
        let renewals = store.faults().calls(Verb::Renew);
        store.faults().heal();
        locker.lock("other").acquire().await.expect("it is free").release().await.expect("it was ours");
        let text = log.text();
        let is_logged = |failures| text.contains(&format!("failures={failures} lost=1"));
        assert!(seconds == 1 || is_logged(renewals) || is_logged(renewals - 1), "{renewals}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn brief_store_failures_log_no_warnings() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, store) = faulty_locker();
    for _ in 0..100 {
        store.faults().times(Verb::Acquire, 2, Fault::Refuse);
        locker.lock("a").wait(Duration::ZERO).acquire().await.expect_err("the store fails");
        locker.lock("b").acquire().await.expect("it is free").release().await.expect("it was ours");
    }
    assert!(!log.text().contains("event WARN"), "{}", log.text());
    store.faults().times(Verb::Acquire, 10, Fault::Refuse);
    let _guard = locker.lock("a").wait(60 * SECOND).acquire().await.expect("store recovered");
    assert_eq!(log.text().matches("event WARN").count(), 2, "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn a_process_pause_is_logged_as_the_cause_of_a_loss() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let machine = SimMachine::new(1);
    let locker = Locker::simulated(store(), &machine);
    let guard = locker.lock("k").expires(10 * SECOND).acquire().await.expect("it is free");
    machine.jump(60 * SECOND);
    assert!(!guard.is_held());
    assert!(log.text().contains("the process or machine was paused"), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn the_log_explains_why_the_store_no_longer_has_a_lease() {
    for (is_forced, why) in [(false, "the store has no record of it"), (true, "it was force-released")] {
        let log = Log::default();
        let _default = tracing::subscriber::set_default(log.clone());
        let (locker, store) = faulty_locker();
        let guard = locker
            .acquire(user_key(), options(SECOND, Duration::ZERO), caller_location())
            .await
            .expect("it is free");

        if is_forced {
            locker.force_release(KEY, guard.token()).await.expect("it is held");
        } else {
            store.inner().forget_all();
        }

        // The body stops without waiting for the diagnosis of the loss.
        store.faults().once(Verb::Inspect, Fault::LateAnswer(SECOND / 2));
        guard.lost().await;
        assert!(log.text().contains("lock lost") && !log.text().contains(why), "{}", log.text());

        tokio::time::sleep(SECOND).await;
        assert!(log.text().contains(why), "{}", log.text());

        // The loss is logged even if the diagnosis gets no response.
        store.faults().always(Verb::Inspect, Fault::Hang);
        let guard = locker
            .acquire(user_key(), options(SECOND, Duration::ZERO), caller_location())
            .await
            .expect("it is free");
        store.inner().forget_all();
        guard.lost().await;
        assert_eq!(log.text().matches("event ERROR").count(), 2, "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_noticed_after_the_body_finished_is_not_logged_as_an_error() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let machine = SimMachine::new(1);
    let locker = Locker::simulated(store(), &machine);
    let late = locker.lock("a").expires(10 * SECOND).run(async |_| machine.jump(60 * SECOND));
    late.await.expect("the job's own result");
    let forced = locker.lock("b").run(async |held| locker.force_release("b", held.token()).await);
    forced.await.expect("the job's own result").expect("it was held");
    let text = log.text();
    assert!(!text.contains("event ERROR"), "{text}");
    assert_eq!(text.matches("its job had already finished").count(), 2, "{text}");
    assert!(text.contains("lost_for=5"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_loss_found_by_a_background_release_is_logged() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, _) = locker();
    let guard = locker.lock("a").acquire().await.expect("it is free");
    locker.force_release("a", guard.token()).await.expect("it is held");
    drop(guard);
    tokio::time::sleep(SECOND).await;
    let text = log.text();
    assert_eq!(text.matches("its job had already finished").count(), 1, "{text}");
    assert!(!text.contains("lock released"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_expires_during_its_release_is_not_lost() {
    let store = FaultStore::new(store());
    let [one, other] = [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    let guard = one.lock("k").expires(3 * SECOND).acquire().await.expect("it is free");
    store.faults().once(Verb::Release, Fault::LateRequest(4 * SECOND));
    let (released, next) = tokio::join!(guard.release(), other.lock("k").wait(10 * SECOND).acquire());
    drop(next.expect("the lease is over"));
    released.expect("it was held to the end");
}

#[tokio::test(start_paused = true)]
async fn a_release_in_the_middle_of_a_renewal_reports_no_failure() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, store) = faulty_locker();
    store.faults().always(Verb::Renew, Fault::LateAnswer(SECOND));
    let guard = locker
        .acquire(user_key(), options(30 * SECOND, Duration::ZERO), caller_location())
        .await
        .expect("it is free");
    while store.faults().calls(Verb::Renew) == 0 {
        tokio::time::sleep(SECOND / 10).await;
    }
    guard.release().await.expect("it was ours");
    tokio::time::sleep(5 * SECOND).await;
    let text = log.text();
    assert!(!text.contains("WARN") && !text.contains("ERROR"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_body_that_nobody_polls_is_warned_about_once() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, _) = locker();
    let mut guard = locker
        .acquire(user_key(), options(SECOND, Duration::ZERO), caller_location())
        .await
        .expect("it is free");
    let polls = AtomicU64::new(0);
    let mut body = std::pin::pin!(std::future::poll_fn(|_| {
        polls.fetch_add(1, Ordering::Relaxed);
        std::task::Poll::<()>::Pending
    }));
    std::future::poll_fn(|cx| {
        assert!(guard.poll_body(body.as_mut(), cx).is_pending());
        std::task::Poll::Ready(())
    })
    .await;
    tokio::time::sleep(60 * SECOND).await;
    assert!(guard.is_held());
    assert_eq!(log.text().matches("is not being polled").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_record_names_its_holder() {
    let (locker, _) = locker();
    let guard = locker
        .acquire(user_key(), options(SECOND, Duration::ZERO), caller_location())
        .await
        .expect("it is free");
    tokio::time::sleep(SECOND / 2).await;
    let record = locker.inspect(KEY).await.expect("the store answers").expect("it is held");
    assert_eq!(record.token, guard.token());
    let RecordState::Held { remaining, age, holder } = record.state else { panic!("it is held") };
    assert!(remaining <= SECOND && age == SECOND / 2);
    assert_eq!((holder.pid, holder.label.as_str()), (std::process::id(), TEMPLATE));
    assert!(!holder.host.is_empty());
    let labelled = LockOptions { label: Some("nightly".to_owned()), ..options(SECOND, Duration::ZERO) };
    let _other =
        locker.acquire(vec![Locked::from_key("k")], labelled, caller_location()).await.expect("it is free");
    let record = locker.inspect("k").await.expect("the store answers").expect("it is held");
    assert!(matches!(record.state, RecordState::Held { holder, .. } if holder.label == "nightly"));
}

#[tokio::test(start_paused = true)]
async fn taking_over_an_expired_lease_logs_its_last_holder() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let store = store();
    let locker = Locker::simulated(store.clone(), &SimMachine::new(1));
    let hold = async |seconds| {
        let mut dead = Lease::new(KEY, Owner::random(), seconds * SECOND);
        dead.holder = Arc::new(Holder::new("web-1", 7, TEMPLATE));
        store.acquire_one(&dead).await.expect("the key is free");
        dead
    };
    hold(10).await;
    // Other tests may have used up the warnings of the usual template.
    let keys = vec![Locked::new("taken over:{email}", KEY)];
    let taken = locker.acquire(keys, options(SECOND, 15 * SECOND), caller_location()).await;
    taken.expect("the lease is over").release().await.expect("it is held");
    let text = log.text();
    let lines = text.lines().filter(|line| line.ends_with("before=process 7 on web-1 (user:{email})"));
    let is_logged = |words| lines.clone().any(|line| line.contains(words));
    assert!(is_logged("lock taken over") && is_logged("more than half of the wait"), "{text}");

    let last = hold(600).await;
    let waits = LockOptions { wait: Wait::Forever, ..LockOptions::default() };
    let waiting = locker.acquire(user_key(), waits, caller_location());
    tokio::time::timeout(90 * SECOND, waiting).await.expect_err("it is held");
    store.release_one(&last, None).await.expect("it is held");
    let warnings = log.text().matches("still waiting for a held lock").count();
    assert_eq!(warnings, 1, "{}", log.text());
}

/// A subscriber that panics when the `lock.hold` span is created.
struct PanicsAtHoldSpan;

impl Subscriber for PanicsAtHoldSpan {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.name() == "lock.hold"
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        panic!("the application's own fault")
    }

    fn record(&self, _: &Id, _: &Values<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, _: &Event<'_>) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_panics_leaves_no_lock() {
    let locker = Locker::simulated(store(), &SimMachine::new(1));
    {
        let _subscriber = tracing::subscriber::set_default(PanicsAtHoldSpan);
        let acquired = tokio::spawn(locker.lock("k").acquire()).await;
        assert!(acquired.expect_err("the subscriber panics").is_panic());
    }
    tokio::time::sleep(SECOND).await;
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_ticket_and_its_owner_stay_out_of_the_log() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, store) = faulty_locker();
    let guard = locker.lock("k").acquire().await.expect("it is free");
    let owner = *guard.hold().leases[0].owner.as_uuid();
    let ticket = guard.detach().await.expect("it is held");
    store.faults().cut();
    locker.renew(&ticket).await.expect_err("the store fails");
    store.faults().heal();
    locker.release(&ticket).await.expect("it is held");
    locker.release(&ticket).await.expect_err("it was released");
    let text = log.text();
    assert!(text.contains("lock detached"), "{text}");
    for secret in [ticket.expose_secret(), owner.to_string(), owner.simple().to_string()] {
        assert!(!text.contains(&secret), "{text}");
    }
}

#[test]
fn a_late_waiter_warns_once_for_each_template() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    for (template, key) in [("late:{id}", "late:1"), ("late:{id}", "late:2"), ("later:{id}", "later:1")] {
        crate::observe::log_offer_expired(&Locked::new(template, key), "memory");
    }

    let text = log.text();
    let levels: Vec<_> = text.lines().filter_map(|line| line.split(' ').nth(1)).collect();
    assert_eq!(levels, ["WARN", "DEBUG", "WARN"]);
}

//! What a lock reports to the outside: spans, events, counters and its record, without keys and owners.

use std::sync::atomic::AtomicU64;

use tracing::span::{Attributes, Id, Record as Values};
use tracing::{Event, Metadata, Subscriber};

use super::log::Log;
use super::*;
use crate::error::Locked;
use crate::lease::{Holder, Owner};
use crate::options::LockOptions;
use crate::store::{Fault, FaultStore, Store as _, Verb};

pub(super) const TEMPLATE: &str = "user:{email}";
const KEY: &str = "user:ann@example.org";

pub(super) fn user() -> Vec<Locked> {
    vec![Locked::new(TEMPLATE, KEY)]
}

pub(super) fn options(expires: Duration, wait: Duration) -> LockOptions {
    LockOptions { expires, wait: Wait::AtMost(wait), ..LockOptions::default() }
}

/// Triggers every reported event: acquired, busy, cancelled, failed renewal, lost and failed release. Returns the first
/// owner.
pub(super) async fn all_that_happens(locker: &Locker, store: &FaultStore<MemoryStore>) -> String {
    let guard = locker.acquire(user(), options(SECOND, Duration::ZERO), here()).await.expect("it is free");
    let owner = guard.hold().leases[0].owner.as_uuid().to_string();
    locker.acquire(user(), options(SECOND, Duration::ZERO), here()).await.expect_err("it is held");
    locker.acquire(user(), options(SECOND, 2 * SECOND), here()).await.expect_err("it is held");
    let given_up = locker.acquire(user(), options(SECOND, 20 * SECOND), here());
    tokio::time::timeout(SECOND, given_up).await.expect_err("it is held");
    store.faults().times(Verb::Renew, 2, Fault::Refuse);
    tokio::time::sleep(2 * SECOND).await;
    store.faults().once(Verb::Release, Fault::LoseRequest);
    guard.release().await.expect_err("it is not confirmed");
    settled(locker, KEY).await;
    let guard = locker.acquire(user(), options(SECOND, Duration::ZERO), here()).await.expect("it is free");
    store.faults().always(Verb::Renew, Fault::Refuse);
    guard.lost().await;
    store.faults().always(Verb::Acquire, Fault::Refuse);
    locker.acquire(user(), options(SECOND, Duration::ZERO), here()).await.expect_err("the store fails");
    drop(guard);
    store.faults().heal();
    settled(locker, KEY).await;
    let mut guard =
        locker.acquire(user(), options(SECOND, Duration::ZERO), here()).await.expect("it is free");
    {
        let mut body = std::pin::pin!(async { tracing::info!("the body's own") });
        std::future::poll_fn(|cx| guard.poll_body(body.as_mut(), cx)).await.expect("it is held");
    }
    guard.release().await.expect("it was ours");
    owner
}

pub(super) fn faulty() -> (Locker, FaultStore<MemoryStore>) {
    let store = FaultStore::new(store());
    (Locker::simulated(store.clone(), &SimMachine::new(1)), store)
}

#[tokio::test(start_paused = true)]
async fn spans_and_events_carry_the_template_and_never_the_key_or_the_owner() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, store) = faulty();
    let owner = all_that_happens(&locker, &store).await;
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
async fn an_outage_of_the_store_is_told_in_two_lines_and_each_lost_lock_in_one() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, store) = faulty();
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
async fn a_store_that_is_silent_fails_however_short_the_lease_is() {
    for seconds in [1, 5, 30] {
        let log = Log::default();
        let _default = tracing::subscriber::set_default(log.clone());
        let (locker, store) = faulty();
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
async fn a_store_that_fails_for_one_call_fills_no_log() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, store) = faulty();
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
async fn a_machine_that_stood_still_is_the_reason_for_the_loss() {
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
async fn a_lock_that_the_store_no_longer_has_is_explained() {
    for (is_forced, why) in [(false, "the store has no record of it"), (true, "it was force-released")] {
        let log = Log::default();
        let _default = tracing::subscriber::set_default(log.clone());
        let (locker, store) = faulty();
        let guard =
            locker.acquire(user(), options(SECOND, Duration::ZERO), here()).await.expect("it is free");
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
        let guard =
            locker.acquire(user(), options(SECOND, Duration::ZERO), here()).await.expect("it is free");
        store.inner().forget_all();
        guard.lost().await;
        assert_eq!(log.text().matches("event ERROR").count(), 2, "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_before_the_end_of_a_job_that_has_its_result_is_no_error() {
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
async fn a_loss_that_only_the_release_shows_is_told_for_dropped_guards_too() {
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
async fn a_lease_that_runs_out_on_its_way_back_was_not_lost() {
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
    let (locker, store) = faulty();
    store.faults().always(Verb::Renew, Fault::LateAnswer(SECOND));
    let guard =
        locker.acquire(user(), options(30 * SECOND, Duration::ZERO), here()).await.expect("it is free");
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
    let mut guard =
        locker.acquire(user(), options(SECOND, Duration::ZERO), here()).await.expect("it is free");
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
    let guard = locker.acquire(user(), options(SECOND, Duration::ZERO), here()).await.expect("it is free");
    tokio::time::sleep(SECOND / 2).await;
    let record = locker.inspect(KEY).await.expect("the store answers").expect("it is held");
    assert_eq!(record.token, guard.token());
    let RecordState::Held { remaining, age, holder } = record.state else { panic!("it is held") };
    assert!(remaining <= SECOND && age == SECOND / 2);
    assert_eq!((holder.pid, holder.label.as_str()), (std::process::id(), TEMPLATE));
    assert!(!holder.host.is_empty());
    let labelled = LockOptions { label: Some("nightly".to_owned()), ..options(SECOND, Duration::ZERO) };
    let _other = locker.acquire(vec![Locked::plain("k")], labelled, here()).await.expect("it is free");
    let record = locker.inspect("k").await.expect("the store answers").expect("it is held");
    assert!(matches!(record.state, RecordState::Held { holder, .. } if holder.label == "nightly"));
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_was_not_given_back_names_its_last_holder() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let store = store();
    let locker = Locker::simulated(store.clone(), &SimMachine::new(1));
    let hold = async |seconds| {
        let mut dead = Lease::new(KEY, Owner::random(), seconds * SECOND);
        dead.holder = Arc::new(Holder::new("web-1", 7, TEMPLATE));
        store.acquire(&dead).await.expect("the key is free");
        dead
    };
    hold(10).await;
    let taken = locker.acquire(user(), options(SECOND, 15 * SECOND), here()).await;
    taken.expect("the lease is over").release().await.expect("it is held");
    let text = log.text();
    let lines = text.lines().filter(|line| line.ends_with("before=process 7 on web-1 (user:{email})"));
    let is_logged = |words| lines.clone().any(|line| line.contains(words));
    assert!(is_logged("lock taken over") && is_logged("more than half of the wait"), "{text}");

    let last = hold(600).await;
    let waits = LockOptions { wait: Wait::Forever, ..LockOptions::default() };
    let waiting = locker.acquire(user(), waits, here());
    tokio::time::timeout(90 * SECOND, waiting).await.expect_err("it is held");
    store.release(&last, None).await.expect("it is held");
    let warnings = log.text().matches("still waiting for a held lock").count();
    assert_eq!(warnings, 1, "{}", log.text());
}

/// A subscriber that panics when the `lock.hold` span is created.
struct Panics;

impl Subscriber for Panics {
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
        let _subscriber = tracing::subscriber::set_default(Panics);
        let acquired = tokio::spawn(locker.lock("k").acquire()).await;
        assert!(acquired.expect_err("the subscriber panics").is_panic());
    }
    tokio::time::sleep(SECOND).await;
    assert!(!is_taken(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_ticket_and_its_owner_stay_out_of_the_log() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, store) = faulty();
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

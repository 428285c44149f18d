//! When a lock counts as lost, what the body sees of that, and which requests follow.

use std::sync::Mutex;

use tracing::span::{Attributes, Id, Record as Values};
use tracing::{Event, Level, Metadata, Subscriber};

use super::log::Log;
use super::*;
use crate::store::{Fault, Verb};
use crate::{Held, OnLost};

fn cause(error: &LockError) -> Option<LossCause> {
    match error {
        LockError::Lost { cause, .. } => Some(*cause),
        _ => None,
    }
}

#[tokio::test(start_paused = true)]
async fn failed_renewals_are_no_loss_until_the_deadline() {
    for fault in [Fault::LoseRequest, Fault::Refuse, Fault::Hang, Fault::LoseAnswer] {
        let (locker, store) = faulty_locker();
        let guard = locker.lock("k").expires(10 * SECOND).acquire().await.expect("it is free");
        store.faults().always(Verb::Renew, fault);
        // A hanging attempt and its backoff may take 2.5 seconds, and one more attempt must fit before the deadline.
        tokio::time::sleep(Duration::from_millis(6_300)).await;
        assert!(guard.is_held(), "{fault:?}");
        assert!(store.faults().calls(Verb::Renew) > 1, "{fault:?}: it is tried again");
        store.faults().heal();
        tokio::time::sleep(30 * SECOND).await;
        assert!(guard.is_held(), "{fault:?}");
        store.faults().cut();
        guard.lost().await;
        assert_eq!(guard.check().err().as_ref().and_then(cause), Some(LossCause::Expired), "{fault:?}");
        // A loss is final, even if the store recovers before the lease expires there.
        store.faults().heal();
        assert!(is_key_held(&locker, "k").await, "{fault:?}");
        tokio::time::sleep(30 * SECOND).await;
        assert!(!guard.is_held(), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_carries_the_renewal_error_unless_renewal_recovered() {
    for (fault, is_timeout) in [(Fault::Refuse, false), (Fault::Hang, true)] {
        let (locker, store) = faulty_locker();
        let guard = locker.lock("k").expires(10 * SECOND).acquire().await.expect("it is free");
        store.faults().once(Verb::Renew, fault);
        tokio::time::sleep(10 * SECOND).await;
        assert!(guard.held().renewal_error().is_none());
        store.faults().always(Verb::Renew, fault);
        guard.lost().await;
        let text = guard.check().expect_err("it is lost").to_string();
        assert!(text.contains("last renewal error: "), "{text}");
        assert_eq!(text.contains("no response within"), is_timeout, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_never_recreates_a_record() {
    let (locker, store) = faulty_locker();
    let guard = locker.lock("k").expires(3 * SECOND).acquire().await.expect("it is free");
    store.inner().forget_all();
    guard.lost().await;
    assert_eq!(guard.check().err().as_ref().and_then(cause), Some(LossCause::NotOurs));
    tokio::time::sleep(10 * SECOND).await;
    assert!(locker.inspect("k").await.expect("the store answers").is_none());
}

#[tokio::test(start_paused = true)]
async fn an_expired_holder_cannot_release_its_successors_lease() {
    let (slow, machine) = locker();
    let store = store();
    let slow = Locker { inner: Locker::simulated(store.clone(), &machine).inner, ..slow };
    let other = Locker::simulated(store, &SimMachine::new(2));
    let held_up = slow.lock("k").expires(SECOND).acquire().await.expect("it is free");
    machine.pause();
    let next = other.lock("k").expires(SECOND).wait(5 * SECOND).acquire().await.expect("it ran out");
    machine.resume();
    assert!(!held_up.is_held() && next.token() > held_up.token());
    drop(held_up);
    tokio::time::sleep(10 * SECOND).await;
    assert!(next.is_held() && is_key_held(&other, "k").await);
}

/// The store renews the lease that the delayed request acquired, and never reports a loss.
#[tokio::test(start_paused = true)]
async fn a_late_request_does_not_hide_that_others_have_had_the_key() {
    let (locker, store) = faulty_locker();
    store.faults().once(Verb::Acquire, Fault::LateRequest(8 * SECOND));
    let guard = locker.lock("k").expires(30 * SECOND).wait(20 * SECOND).acquire().await.expect("it is free");
    let operator = Locker::simulated(store.inner().clone(), &SimMachine::new(2));
    operator.force_release("k", guard.token()).await.expect("the store answers");
    let other = operator.lock("k").acquire().await.expect("it was ended");
    other.release().await.expect("it was ours");
    assert!(guard.is_held() && !is_key_held(&operator, "k").await);
    tokio::time::timeout(30 * SECOND, guard.lost()).await.expect("it learns of that");
    assert_eq!(guard.check().err().as_ref().and_then(cause), Some(LossCause::NotOurs));
    drop(guard);
    tokio::time::sleep(SECOND).await;
    assert!(!is_key_held(&operator, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_body_may_reacquire_a_key_that_it_has_lost() {
    let (locker, _) = locker();
    let ended = locker.lock("k").expires(SECOND).renew(false).on_lost(OnLost::Continue);
    let again = ended.run(async |held| {
        assert!(matches!(locker.lock("k").acquire().await, Err(LockError::WouldDeadlock { .. })));
        held.lost().await;
        locker.lock("k").wait(5 * SECOND).acquire().await.map(|guard| guard.is_held())
    });
    let again = again.await;
    assert!(matches!(again, Ok(Ok(true))), "{again:?}");
}

/// A store whose renewals panic.
#[derive(Clone)]
struct PanicsAtRenewal(MemoryStore);

impl crate::store::Store for PanicsAtRenewal {
    crate::__forward_store!(0: info supports acquire release inspect list administer collect audit);

    async fn renew(&self, _: &Lease) -> Result<Renewed, StoreError> {
        std::panic::resume_unwind(Box::new("in the driver"))
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_that_panics_is_a_loss_and_is_reported_as_one() {
    let locker = Locker::simulated(PanicsAtRenewal(store()), &SimMachine::new(1));
    let ended = locker.lock("k").expires(3 * SECOND).run(async |_| std::future::pending::<()>().await).await;
    assert_eq!(ended.err().as_ref().and_then(cause), Some(LossCause::RenewalDied));
    wait_until_settled(&locker, "k", 1).await;
}

/// A body that records each poll and its drop, and whether the lock was held at that moment.
struct RecordingBody {
    locker: Locker,
    held: Held,
    events: Arc<Mutex<Vec<(&'static str, bool)>>>,
    tick: tokio::time::Interval,
}

impl RecordingBody {
    fn record(&self, what: &'static str) {
        self.events.lock().expect("no panic").push((what, self.held.is_held()));
    }
}

impl Future for RecordingBody {
    type Output = ();

    fn poll(mut self: std::pin::Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> std::task::Poll<()> {
        self.record("polled");
        while self.tick.poll_tick(cx).is_ready() {}
        std::task::Poll::Pending
    }
}

impl Drop for RecordingBody {
    fn drop(&mut self) {
        // The memory store responds on the first poll.
        let mut inspect = Box::pin(is_key_held(&self.locker, "k"));
        let taken = inspect.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        assert_eq!(taken, std::task::Poll::Ready(true), "the lock was given back under its body");
        self.record("dropped");
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_is_never_polled_after_the_loss_and_is_gone_before_the_release() {
    for jump in [Duration::ZERO, 30 * SECOND] {
        let (locker, machine) = locker();
        let notes = Arc::default();
        let tick = tokio::time::interval(Duration::from_millis(7));
        let body = async |held: Held| {
            RecordingBody { locker: locker.clone(), held, events: Arc::clone(&notes), tick }.await;
        };
        let running = locker.lock("k").expires(10 * SECOND).renew(false).run(body);
        let jumping = async {
            tokio::time::sleep(SECOND).await;
            machine.jump(jump);
        };
        let (ended, ()) = tokio::join!(running, jumping);
        assert_eq!(ended.err().as_ref().and_then(cause), Some(LossCause::Expired));
        let notes = notes.lock().expect("no panic").clone();
        let (last, before) = notes.split_last().expect("it was polled");
        assert_eq!(*last, ("dropped", false));
        assert!(before.len() > 100 && before.iter().all(|note| *note == ("polled", true)));
        wait_until_free(&locker, "k").await;
    }
}

#[tokio::test(start_paused = true)]
async fn with_on_lost_continue_the_body_ends_by_itself_and_its_result_is_kept() {
    let (locker, _) = locker();
    let body = async |held: Held| {
        held.lost().await;
        tokio::time::sleep(5 * SECOND).await;
        held.check().expect_err("it is lost");
        7
    };
    let ended = locker.lock("k").expires(SECOND).renew(false).on_lost(OnLost::Continue).run(body).await;
    assert_eq!(ended.expect("the body's own result"), 7);
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_body_releases_the_lock() {
    let (locker, _) = locker();
    let running = tokio::spawn({
        let locker = locker.clone();
        async move { locker.lock("k").run(async |_| std::panic::resume_unwind(Box::new("body"))).await }
    });
    let ended: Result<Result<(), LockError>, _> = running.await;
    assert!(ended.expect_err("the panic goes on").is_panic());
    wait_until_free(&locker, "k").await;
}

#[tokio::test(start_paused = true)]
async fn losing_one_key_loses_the_lock_and_releases_the_other_keys() {
    let (locker, _) = locker();
    let running = locker.lock_many(["a", "b", "c"]).expires(3 * SECOND).run(async |held| {
        locker.force_release("b", held.token_of("b").expect("it is held")).await.expect("it is held");
        std::future::pending::<()>().await;
    });
    assert_eq!(running.await.err().as_ref().and_then(cause), Some(LossCause::NotOurs));
    wait_until_free(&locker, "a").await;
    wait_until_free(&locker, "c").await;
}

/// A subscriber that panics on each event of this level.
struct PanicsAtLevel(Level);

impl Subscriber for PanicsAtLevel {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("lockattr")
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Values<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, event: &Event<'_>) {
        if *event.metadata().level() == self.0 {
            std::panic::resume_unwind(Box::new("in the log"));
        }
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_signalled_even_if_logging_it_panics() {
    Log::keep_callsites_enabled();
    let _log = tracing::subscriber::set_default(PanicsAtLevel(Level::ERROR));
    let (locker, _) = locker();
    let guard = locker.lock("k").expires(SECOND).renew(false).acquire().await.expect("it is free");
    tokio::time::timeout(10 * SECOND, guard.lost()).await.expect("it is told");
}

#[tokio::test(start_paused = true)]
async fn renewal_continues_if_logging_a_warning_panics() {
    Log::keep_callsites_enabled();
    let _log = tracing::subscriber::set_default(PanicsAtLevel(Level::WARN));
    let (locker, _) = locker();
    let mut running =
        Box::pin(locker.lock("k").expires(SECOND).run(async |_| std::future::pending::<()>().await));
    while !is_key_held(&locker, "k").await {
        assert!(!poll_once(running.as_mut()).await);
    }
    // Its thread may be blocked: the warning says that the body is not being polled.
    tokio::time::sleep(60 * SECOND).await;
    assert!(is_key_held(&locker, "k").await);
}

/// The process may end as soon as the call has returned.
#[tokio::test(start_paused = true)]
async fn after_max_hold_a_lock_that_does_not_settle_is_released_before_the_call_returns() {
    let (locker, _) = locker();
    let running = locker
        .lock("k")
        .max_hold(SECOND)
        .on_cancel(crate::OnCancel::Release)
        .run(async |_| std::future::pending::<()>().await);
    assert_eq!(running.await.err().as_ref().and_then(cause), Some(LossCause::MaxHold));
    assert!(!is_key_held(&locker, "k").await);
}

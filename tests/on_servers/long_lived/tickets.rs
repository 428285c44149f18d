//! Tickets in simulated time. The conformance suite and the CLI's tests cover real stores.

use std::task::ready;

use lockattr::store::custom::{Feature, Store, StoreInfo, TtlRange, Watch};
use lockattr::store::{Fault, MemoryStore, Verb};
use lockattr::{LockBuilder, LockError, Locker, SimMachine, Ticket, Wait};
use tokio::time::{sleep, timeout};

use super::{SECOND, lockers, store};

async fn detach(request: LockBuilder) -> Result<Ticket, LockError> {
    request.acquire().await?.detach().await?.expose_secret().parse()
}

async fn is_free(locker: &Locker) -> bool {
    sleep(SECOND / 10).await;
    locker.list("", None, 1).await.unwrap().is_empty()
}

#[tokio::test(start_paused = true)]
async fn a_detached_lease_lasts_its_full_time_and_no_longer() {
    for read in [false, true] {
        let (locker, other, _) = lockers();
        let guard = locker.lock("k").read(read).acquire().await.unwrap();
        let held = guard.held();
        sleep(SECOND * 15).await;
        let ticket = guard.detach().await.unwrap();
        assert!(ticket.token() == held.token() && !held.is_held() && locker.held().is_empty());
        sleep(SECOND * 59).await;
        assert!(other.renew(&ticket).await.unwrap() > SECOND * 59);
        sleep(SECOND * 59).await;
        assert!(!is_free(&other).await);
        sleep(SECOND).await;
        assert!(other.renew(&ticket).await.unwrap_err().is_lost());
        assert!(other.release(&ticket).await.unwrap_err().is_lost());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_was_handed_off_ends_with_its_ticket() {
    let (locker, other, faults) = lockers();
    let blocker = locker.lock("k").acquire().await.unwrap();
    // The head of the queue sends its request before the others arrive, so it reserves no tokens for them.
    let [head, first, second, third] =
        [(); 4].map(|()| tokio::spawn(locker.lock("k").wait(Wait::Forever).acquire()));
    sleep(SECOND / 10).await;
    blocker.release().await.unwrap();
    head.await.unwrap().unwrap().release().await.unwrap();
    let first = first.await.unwrap().unwrap();
    let (token, releases) = (first.token(), faults.calls(Verb::Release));
    drop(first);
    let ticket = second.await.unwrap().unwrap().detach().await.unwrap();
    assert_eq!(
        (ticket.token().get(), faults.calls(Verb::Release)),
        (token.get() + 1, releases),
        "no handoff"
    );

    sleep(SECOND * 59).await;
    assert!(!third.is_finished());
    let third = third.await.unwrap().unwrap();
    assert!(third.token() > ticket.token());
    assert!(other.release(&ticket).await.unwrap_err().is_lost());
    third.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_delayed_request_does_not_revive_a_ticket() {
    let (locker, other, faults) = lockers();
    faults.once(Verb::Acquire, Fault::LateRequest(SECOND * 20));
    let ticket = detach(locker.lock("k")).await.unwrap();
    other.release(&ticket).await.unwrap();
    for _ in 0..3 {
        other.lock("k").run(async |_| ()).await.unwrap();
    }
    sleep(SECOND * 20).await;
    assert!(!is_free(&other).await, "the delayed request should have been granted");
    assert!(other.renew(&ticket).await.unwrap_err().is_lost());
    assert!(is_free(&other).await);
}

#[tokio::test(start_paused = true)]
async fn a_failed_detach_releases_the_lock() {
    let (locker, other, faults) = lockers();
    for (request, reason) in [
        (locker.lock_many(["a", "b"]), "one key"),
        (locker.lock("k").min_hold(SECOND / 100), "min_hold"),
        (locker.lock("k").max_hold(SECOND), "max_hold"),
    ] {
        assert!(detach(request).await.unwrap_err().to_string().contains(reason));
        assert!(is_free(&other).await);
    }
    let guard = locker.lock("k").acquire().await.unwrap();
    other.force_release("k", guard.token()).await.unwrap();
    assert!(guard.detach().await.unwrap_err().is_lost());

    faults.always(Verb::Renew, Fault::Hang);
    assert!(matches!(detach(locker.lock("k")).await, Err(LockError::Store { .. })));
    assert!(is_free(&other).await);
    timeout(SECOND, detach(locker.lock("k"))).await.unwrap_err();
    assert!(is_free(&other).await);
}

#[tokio::test(start_paused = true)]
async fn detaching_a_reentered_lock_fails_and_the_other_guard_keeps_it() {
    let (locker, other, _) = lockers();
    for index in 0..2 {
        let outer = locker.lock("k").acquire().await.unwrap();
        let inner = outer.held().scope().run(locker.lock("k").reentrant(true).acquire()).await.unwrap();
        let mut guards = vec![outer, inner];
        assert!(guards.remove(index).detach().await.unwrap_err().to_string().contains("reentered"));
        assert!(!is_free(&other).await && guards[0].is_held());
        drop(guards);
        assert!(is_free(&other).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_failure_is_not_a_loss() {
    let (locker, other, faults) = lockers();
    let ticket = detach(other.lock("k")).await.unwrap();
    faults.cut();
    assert!(locker.renew(&ticket).await.unwrap_err().is_retryable());
    let error = locker.release(&ticket).await.unwrap_err();
    assert!(matches!(error, LockError::Store { step: lockattr::Step::Release, .. }), "{error}");
    faults.heal();
    let brief = detach(other.lock("brief").expires(SECOND)).await.unwrap();
    faults.once(Verb::Renew, Fault::LateAnswer(SECOND * 2));
    assert!(matches!(locker.renew(&brief).await, Err(LockError::Store { .. })));
    faults.once(Verb::Release, Fault::LoseAnswer);
    locker.release(&ticket).await.unwrap();
    assert!(is_free(&other).await);
}

#[tokio::test(start_paused = true)]
async fn invalid_tickets_are_rejected_without_being_quoted() {
    let (locker, other, _) = lockers();
    let locker = locker.prefix(&"p".repeat(128)).unwrap();
    for length in [1, 255, 5000] {
        let ticket = detach(locker.lock("k".repeat(length))).await.unwrap();
        assert_eq!(format!("{ticket:?}"), "Ticket(..)");
        assert!(other.release(&ticket).await.unwrap_err().to_string().contains("another key prefix"));
        let text = ticket.expose_secret();
        let truncated = (10..text.len()).map(|end| (text[..end].to_owned(), "truncated"));
        let others = [
            (text.repeat(9), "longer than"),
            (text.replacen('1', "2", 1), "version"),
            (text[1..].to_owned(), "start with"),
        ];
        for (input, reason) in truncated.chain(others) {
            let error = input.parse::<Ticket>().unwrap_err();
            assert!(
                error.to_string().contains(reason) && !error.to_string().contains(&text[10..20]),
                "{error}"
            );
            assert_eq!(error.http_status(), 400);
        }
        locker.release(&format!("{text}\n").parse().unwrap()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_never_shortened_silently() {
    let store = store();
    let limited = Locker::simulated(LateNotifyingStore(store.clone()), &SimMachine::new(1));
    let error = detach(limited.lock("a").expires(SECOND * 61)).await.unwrap_err();
    assert!(error.to_string().contains("at most 60s"), "{error}");
    let unlimited = Locker::simulated(store, &SimMachine::new(2));
    let ticket = detach(unlimited.lock("b").expires(SECOND * 61)).await.unwrap();
    assert!(matches!(limited.renew(&ticket).await, Err(LockError::InvalidTicket { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_late_notification_from_the_queue_does_not_release_a_ticket() {
    let store = store();
    let other = Locker::simulated(store.clone(), &SimMachine::new(2));
    let blocker = other.lock("k").acquire().await.unwrap();
    let request =
        Locker::simulated(LateNotifyingStore(store), &SimMachine::new(1)).lock("k").wait(Wait::Forever);
    let waiter = tokio::spawn(detach(request));
    sleep(SECOND * 5).await;
    blocker.release().await.unwrap();
    let ticket = waiter.await.unwrap().unwrap();
    sleep(SECOND * 50).await;
    other.release(&ticket).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_late_notification_from_the_queue_does_not_release_a_lease_that_is_to_expire() {
    let store = store();
    let other = Locker::simulated(store.clone(), &SimMachine::new(2));
    let blocker = other.lock("k").acquire().await.unwrap();
    let request =
        Locker::simulated(LateNotifyingStore(store), &SimMachine::new(1)).lock("k").wait(Wait::Forever);
    let call =
        request.on_cancel(lockattr::OnCancel::Expire).run(async |_| std::future::pending::<()>().await);
    let waiter = tokio::spawn(timeout(SECOND * 10, call));
    sleep(SECOND * 5).await;
    blocker.release().await.unwrap();
    waiter.await.unwrap().unwrap_err();
    sleep(SECOND * 45).await;
    assert!(other.lock("k").acquire().await.unwrap_err().is_busy());
}

#[test]
fn version_1_tickets_still_parse() {
    let text = "lockattr1.AAECAwQFBgcICQoLDA0ODwAAAAAAAAAHAAAAAAAAAAAAAAAN-EdYAAIAAAADYXBwOgpkZXBsb3kMRF9_";
    let ticket: Ticket = text.parse().unwrap();
    assert_eq!((ticket.key(), ticket.token().get(), &*ticket.expose_secret()), ("deploy", 7, text));
}

/// Keeps leases for at most a minute, and withholds notifications for the first 40 seconds.
struct LateNotifyingStore(MemoryStore);

impl Store for LateNotifyingStore {
    lockattr::__forward_store!(0: acquire renew release inspect list collect audit administer);

    fn info(&self) -> StoreInfo {
        let mut info = self.0.info();
        info.name = "sluggish";
        info.ttl_range = TtlRange::new(SECOND, SECOND * 60);
        info
    }

    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::FinishCancelled && self.0.supports(feature)
    }

    fn watch(&self) -> Option<Watch> {
        let (mut watch, mut delay) = (self.0.watch()?, Box::pin(sleep(SECOND * 40)));
        let number = watch.number();
        let delayed = Watch::new(move |cx| {
            ready!(delay.as_mut().poll(cx));
            std::pin::pin!(watch.next()).poll(cx)
        });
        Some(delayed.numbered(number))
    }
}

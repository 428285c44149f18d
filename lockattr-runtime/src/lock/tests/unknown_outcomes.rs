//! A store error says that nothing has happened only if that is true of the whole call.

use std::error::Error as _;
use std::io;

use super::*;
use crate::LockBuilder;
use crate::store::{AcquireRequest, Fault, Store, Verb};

async fn is_unknown(request: LockBuilder) -> bool {
    let error = request.wait(2 * SECOND).acquire().await.expect_err("the store is down");
    assert!(error.is_retryable() && error.http_status() == 503, "{error}");

    let LockError::Store { source, .. } = &error else { panic!("{error}") };
    assert_eq!(error.to_string().contains("(outcome unknown)"), source.is_unknown(), "{error}");
    source.is_unknown()
}

#[tokio::test(start_paused = true)]
async fn a_refused_retry_does_not_hide_a_lost_grant() {
    for index in 0..7 {
        for is_lost in [true, false] {
            let (locker, store) = faulty_locker();
            let mut requests = Vec::from(kinds(&locker));
            requests.push(locker.lock_many(["j", "k"]).read(true));
            requests.push(locker.lock("k").once_per(3_600 * SECOND).rerun_failed(true));

            store.faults().times(Verb::Acquire, is_lost.into(), Fault::LoseAnswer);
            store.faults().always(Verb::Acquire, Fault::Refuse);
            store.faults().always(Verb::Release, Fault::Refuse);

            assert_eq!(is_unknown(requests.remove(index)).await, is_lost, "request {index}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_settles_an_earlier_doubt() {
    let (locker, store) = faulty_locker();
    let rival = Locker::simulated(store.inner().clone(), &SimMachine::new(2));
    let _held = rival.lock("k").acquire().await.expect("it is free");

    store.faults().once(Verb::Acquire, Fault::LoseAnswer);
    let call = tokio::spawn(is_unknown(locker.lock("k")));
    tokio::time::sleep(SECOND).await;
    store.faults().cut_with(Fault::Refuse);

    assert!(!call.await.expect("the call fails"));
}

#[tokio::test(start_paused = true)]
async fn a_refused_key_does_not_hide_the_grant_of_the_one_before_it() {
    let (locker, store) = locker_without(Feature::AtomicMany);
    store.faults().once(Verb::Acquire, Fault::LateAnswer(Duration::from_millis(1)));
    store.faults().always(Verb::Acquire, Fault::Refuse);
    store.faults().always(Verb::Release, Fault::Refuse);

    assert!(is_unknown(locker.lock_many(["j", "k"])).await);
    assert!(is_key_held(&locker, "j").await && !is_key_held(&locker, "k").await);
}

/// Acquires keys one by one, and lets the keeper await the response to a cancelled attempt.
struct OneByOne(FaultStore<MemoryStore>);

impl Store for OneByOne {
    crate::__forward_store!(0: info acquire renew release inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        feature == Feature::FinishCancelled || feature != Feature::ManyKeys && self.0.supports(feature)
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_cancelled_between_two_keys_is_checked_only_for_a_request_in_doubt() {
    for (second, is_in_doubt) in [(Fault::Refuse, false), (Fault::LoseAnswer, true)] {
        let (_, store) = locker_without(Feature::AtomicMany);
        let locker = Locker::simulated(OneByOne(store.clone()), &SimMachine::new(1));
        store.faults().once(Verb::Acquire, Fault::LateAnswer(SECOND / 10));
        store.faults().once(Verb::Acquire, second);

        cancel_after(SECOND / 20, locker.lock_many(["j", "k", "l"]).acquire()).await;
        tokio::time::sleep(100 * SECOND).await;

        assert_eq!(store.faults().calls(Verb::Acquire), 2);
        assert_eq!(store.faults().calls(Verb::Release) > 3, is_in_doubt);
    }
}

/// Grants a key, and is then refused a further step of the same request.
struct HalfDone(MemoryStore);

impl Store for HalfDone {
    crate::__forward_store!(0: info renew release inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        feature == Feature::FinishCancelled
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        self.0.acquire(request).await?;
        tokio::time::sleep(SECOND / 10).await;
        Err(StoreError::refused("the second step is refused").partial_if(true))
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_attempt_that_fails_after_its_grant_is_released() {
    let locker = Locker::simulated(HalfDone(MemoryStore::new()), &SimMachine::new(1));

    cancel_after(SECOND / 20, locker.lock("k").acquire()).await;
    assert!(is_key_held(&locker, "k").await);

    tokio::time::sleep(SECOND).await;
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_refused_release_does_not_hide_that_of_another_key() {
    for refusals in [1, 2] {
        let (locker, store) = locker_without(Feature::AtomicMany);
        let guard = locker.lock_many(["j", "k"]).acquire().await.expect("they are free");
        store.faults().times(Verb::Release, refusals, Fault::Refuse);

        let Err(LockError::Store { source, .. }) = guard.release().await else { panic!("it is refused") };
        assert_eq!(source.is_unknown(), refusals == 1);
    }
}

#[test]
fn a_duplicate_keeps_its_causes() {
    let copy = StoreError::refused(io::Error::from(io::ErrorKind::ConnectionRefused)).duplicate();
    let cause = copy.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    assert_eq!(cause.map(io::Error::kind), Some(io::ErrorKind::ConnectionRefused));
}

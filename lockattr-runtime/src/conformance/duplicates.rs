//! An owner gets at most one lease, even if responses are lost or requests arrive late or twice.

use std::time::Duration;

use super::fixture::{Bench, assert_busy, is_held, must_acquire, rival};
use crate::lease::{Acquired, Lease, Released, Renewed};
use crate::store::{Fault, FaultStore, Store, StoreExt as _, Verb};

const DELAY: Duration = Duration::from_millis(300);

async fn fault_store<S: Store>(bench: &Bench<S>) -> FaultStore<S> {
    FaultStore::new(bench.new_handle().await)
}

/// Waits until the delayed duplicates have arrived.
async fn wait_for_duplicates() {
    tokio::time::sleep(DELAY * 2).await;
}

pub(super) async fn a_live_owner_gets_its_token_again_and_no_more_time<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("retry");
    let lease = Lease { ttl: lease.ttl / 2, ..lease };
    let token = must_acquire(store, &lease).await;
    let longer = Lease { ttl: lease.ttl * 2, ..lease.clone() };
    match store.acquire_one(&longer).await.unwrap() {
        Acquired::Granted { token: again, remaining, .. } => {
            assert_eq!(again, token);
            assert!(remaining <= lease.ttl, "a duplicate request extended the lease to {remaining:?}");
        }
        other => panic!("{other:?}"),
    }
    assert!(assert_busy(store, &rival(&lease)).await <= lease.ttl);
    tokio::time::sleep(DELAY).await;
    // A caller whose first response was lost measures the remaining time from its second request.
    let Acquired::Granted { remaining, .. } = store.acquire_one(&lease).await.unwrap() else {
        panic!("the lease should still be live")
    };
    assert!(
        remaining < lease.ttl.saturating_sub(DELAY / 2),
        "{remaining:?} remain of {:?} after {DELAY:?}",
        lease.ttl
    );
}

pub(super) async fn a_released_attempt_does_not_come_back<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("finished");
    must_acquire(&*bench.store, &lease).await;
    bench.store.release_one(&lease, None).await.unwrap();
    for _ in 0..3 {
        assert_eq!(bench.store.acquire_one(&lease).await.unwrap(), Acquired::Spent);
    }
    assert!(!is_held(&*bench.store, &lease.key).await);
}

pub(super) async fn a_lost_answer_is_found_again<S: Store>(bench: &Bench<S>) {
    let store = fault_store(bench).await;
    store.faults().once(Verb::Acquire, Fault::LoseAnswer);
    let lease = bench.lease("lost");
    assert!(store.acquire_one(&lease).await.is_err_and(|error| error.is_unknown()));
    let first = bench
        .store
        .inspect(&lease.key)
        .await
        .unwrap()
        .expect("the request should have created a record")
        .token;
    assert_eq!(must_acquire(&store, &lease).await, first);

    store.faults().once(Verb::Release, Fault::LoseAnswer);
    assert!(store.release_one(&lease, None).await.is_err());
    assert_ne!(store.release_one(&lease, None).await.unwrap(), Released::Released);
    must_acquire(&store, &rival(&lease)).await;
}

pub(super) async fn a_late_acquire_of_a_finished_attempt_is_refused<S: Store>(bench: &Bench<S>) {
    let store = fault_store(bench).await;
    store.faults().once(Verb::Acquire, Fault::Repeat(DELAY));
    let lease = bench.lease("undead");
    must_acquire(&store, &lease).await;
    store.release_one(&lease, None).await.unwrap();
    wait_for_duplicates().await;
    assert!(!is_held(&*bench.store, &lease.key).await, "a late duplicate revived the lease");
}

pub(super) async fn a_late_renewal_revives_nothing<S: Store>(bench: &Bench<S>) {
    let store = fault_store(bench).await;
    store.faults().once(Verb::Renew, Fault::Repeat(DELAY));
    let lease = bench.lease("undead");
    must_acquire(&store, &lease).await;
    store.renew(&lease).await.unwrap();
    store.release_one(&lease, None).await.unwrap();
    wait_for_duplicates().await;
    assert!(!is_held(&*bench.store, &lease.key).await);

    // Nor does a late renewal extend another owner's lease.
    let (first, second) = (bench.lease("next"), bench.short_lease("next"));
    store.faults().once(Verb::Renew, Fault::Repeat(DELAY));
    must_acquire(&store, &first).await;
    store.renew(&first).await.unwrap();
    store.release_one(&first, None).await.unwrap();
    let sent = std::time::Instant::now();
    must_acquire(&store, &second).await;
    wait_for_duplicates().await;
    match bench.store.acquire_one(&rival(&second)).await.unwrap() {
        Acquired::Taken { remaining, .. } => assert!(remaining <= second.ttl, "{remaining:?}"),
        Acquired::Granted { .. } => {
            let age = sent.elapsed();
            assert!(age >= second.ttl * 98 / 100, "a lease of {:?} was taken over after {age:?}", second.ttl);
        }
        other => panic!("unexpected response for a new owner of an exclusive key: {other:?}"),
    }
}

pub(super) async fn a_late_release_frees_nobody_elses_lease<S: Store>(bench: &Bench<S>) {
    let store = fault_store(bench).await;
    store.faults().once(Verb::Release, Fault::Repeat(DELAY));
    let (first, second) = (bench.lease("handed"), bench.lease("handed"));
    must_acquire(&store, &first).await;
    store.release_one(&first, None).await.unwrap();
    must_acquire(&store, &second).await;
    wait_for_duplicates().await;
    assert_busy(&*bench.store, &rival(&second)).await;
    assert!(matches!(store.renew(&second).await.unwrap(), Renewed::Renewed { .. }));
}

pub(super) async fn a_shorter_renewal_that_lands_late_shortens_nothing<S: Store>(bench: &Bench<S>) {
    let store = fault_store(bench).await;
    let lease = bench.short_lease("renewed");
    let (short, long) = (lease.clone(), Lease { ttl: bench.lease("").ttl, ..lease.clone() });
    must_acquire(&store, &lease).await;
    store.faults().once(Verb::Renew, Fault::LateRequest(DELAY));
    let (late, prompt) = tokio::join!(store.renew(&short), async {
        // Let the other renewal be sent first, so that it gets the fault.
        tokio::task::yield_now().await;
        bench.store.renew(&long).await
    });
    assert!(matches!(prompt.unwrap(), Renewed::Renewed { .. }));
    let Ok(Renewed::Renewed { remaining }) = late else { panic!("the lease should still be live") };
    assert!(remaining > lease.ttl * 2, "{remaining:?}");
    assert!(assert_busy(&*bench.store, &rival(&lease)).await > lease.ttl * 2);
    // By then the lease would have expired, had the store kept the shorter TTL.
    tokio::time::sleep(lease.ttl * 2).await;
    assert_busy(&*bench.store, &rival(&lease)).await;
}

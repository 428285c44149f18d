use super::*;
use crate::lease::{Owner, RecordState};
use crate::store::{MemoryStore, StoreExt as _};

const LONG: Duration = Duration::from_secs(60);

fn lease(key: &str) -> Lease {
    Lease::new(key, Owner::random(), LONG)
}

async fn is_held(store: &FaultStore<MemoryStore>, key: &str) -> bool {
    let record = store.inner().inspect(key).await.unwrap();
    record.is_some_and(|record| matches!(record.state, RecordState::Held { .. }))
}

#[tokio::test(start_paused = true)]
async fn a_lost_response_has_an_effect_and_a_lost_request_has_none() {
    let store = FaultStore::new(MemoryStore::new());
    store.faults().once(Verb::Acquire, Fault::LoseAnswer);
    store.faults().once(Verb::Acquire, Fault::LoseRequest);
    store.faults().once(Verb::Acquire, Fault::Refuse);
    assert!(store.acquire_one(&lease("a")).await.unwrap_err().is_unknown());
    assert!(store.acquire_one(&lease("b")).await.unwrap_err().is_unknown());
    assert!(!store.acquire_one(&lease("c")).await.unwrap_err().is_unknown());
    assert!(matches!(store.acquire_one(&lease("d")).await, Ok(Acquired::Granted { .. })));
    for (key, held) in [("a", true), ("b", false), ("c", false), ("d", true)] {
        assert_eq!(is_held(&store, key).await, held, "{key}");
    }
    assert_eq!(store.faults().calls(Verb::Acquire), 4);
}

#[tokio::test(start_paused = true)]
async fn a_late_request_is_applied_after_its_caller_is_cancelled() {
    let store = FaultStore::new(MemoryStore::new());
    store.faults().once(Verb::Acquire, Fault::LateRequest(LONG));
    let lease = lease("a");
    assert!(tokio::time::timeout(LONG / 2, store.acquire_one(&lease)).await.is_err());
    assert!(!is_held(&store, "a").await);
    assert_eq!(store.faults().late_requests_completed(), 0);
    tokio::time::sleep(LONG).await;
    assert!(is_held(&store, "a").await);
    assert_eq!(store.faults().late_requests_completed(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_late_response_does_not_delay_the_effect() {
    let store = FaultStore::new(MemoryStore::new());
    store.faults().once(Verb::Acquire, Fault::LateAnswer(LONG));
    let started = tokio::time::Instant::now();
    let lease = lease("a");
    let mut request = Box::pin(store.acquire_one(&lease));
    assert!(tokio::time::timeout(LONG / 2, &mut request).await.is_err());
    assert!(is_held(&store, "a").await);
    assert!(matches!(request.await, Ok(Acquired::Granted { .. })));
    assert_eq!(started.elapsed(), LONG);
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_release_does_not_affect_the_next_holder() {
    let server = FaultStore::new(MemoryStore::new());
    let store = FaultStore::new(server.clone());
    let (first, second) = (lease("a"), lease("a"));
    store.acquire_one(&first).await.unwrap();
    store.faults().once(Verb::Release, Fault::Repeat(LONG / 2));
    assert_eq!(store.release_one(&first, None).await.unwrap(), Released::Released);
    store.acquire_one(&second).await.unwrap();
    assert_eq!(server.faults().calls(Verb::Release), 1);
    tokio::time::sleep(LONG).await;
    assert_eq!((store.faults().calls(Verb::Release), server.faults().calls(Verb::Release)), (1, 2));
    assert!(is_held(&server, "a").await);
}

#[tokio::test(start_paused = true)]
async fn a_partition_overrides_other_faults_until_healed() {
    let store = FaultStore::new(MemoryStore::new());
    store.faults().always(Verb::Renew, Fault::Refuse);
    store.faults().cut();
    let lease = lease("a");
    assert!(store.acquire_one(&lease).await.unwrap_err().is_unknown());
    assert!(store.renew(&lease).await.unwrap_err().is_unknown());
    assert!(store.audit().await.is_err() && store.collect(LONG, 1).await.is_err());
    store.faults().heal();
    assert!(store.acquire_one(&lease).await.is_ok());
    assert!(matches!(store.renew(&lease).await, Ok(Renewed::Renewed { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_hanging_request_is_never_applied() {
    let store = FaultStore::new(MemoryStore::new());
    store.faults().cut_with(Fault::Hang);
    let lease = lease("a");
    assert!(tokio::time::timeout(LONG, store.acquire_one(&lease)).await.is_err());
    assert!(!is_held(&store, "a").await);
}

#[tokio::test(start_paused = true)]
async fn without_atomic_many_each_key_takes_its_own_request() {
    let store = FaultStore::new(MemoryStore::new());
    let leases = [lease("a"), lease("b"), lease("c")];
    store.acquire_many(&leases).await.unwrap();
    store.release_many(&leases, None).await.unwrap();
    assert_eq!((store.faults().calls(Verb::Acquire), store.faults().calls(Verb::Release)), (1, 1));

    store.faults().hide(Feature::AtomicMany);
    store.faults().times(Verb::Acquire, 2, Fault::LateAnswer(Duration::ZERO));
    store.faults().once(Verb::Acquire, Fault::LoseRequest);
    let leases = [lease("a"), lease("b"), lease("c")];
    assert!(store.acquire_many(&leases).await.unwrap_err().is_unknown());
    assert!(is_held(&store, "a").await && is_held(&store, "b").await && !is_held(&store, "c").await);
    store.release_many(&leases, None).await.unwrap();
    assert_eq!((store.faults().calls(Verb::Acquire), store.faults().calls(Verb::Release)), (4, 4));
    assert!(!is_held(&store, "a").await && !is_held(&store, "b").await);
}

#[test]
fn store_properties_are_forwarded_unless_hidden() {
    let store = FaultStore::new(MemoryStore::new());
    assert_eq!((store.info().name, store.info().default_prefix), ("memory", ""));
    assert_eq!(store.info().ttl_range, MemoryStore::new().info().ttl_range);
    assert!(store.watch().is_some() && store.supports(Feature::Watch));
    store.faults().hide(Feature::Watch);
    assert!(store.watch().is_none() && !store.supports(Feature::Watch));
}

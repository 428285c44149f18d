//! Many requests through one handle at once, which a store may combine.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::fixture::{Bench, rival};
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Holder, Lease, RecordState, Released, Renewed};
use crate::messages::OVERLOADED;
use crate::store::{Feature, Store, StoreExt as _};

pub(super) async fn concurrent_requests_get_their_own_responses<S: Store>(bench: &Bench<S>) {
    let mut tasks = JoinSet::new();
    for n in 0..32_u16 {
        let (store, mut lease) = (Arc::clone(&bench.store), bench.lease(&format!("$'\"\\,{{é{n}")));
        lease.ttl += Duration::from_secs(u64::from(n) * 60);
        lease.holder = Arc::new(Holder::new(format!("host {n}"), n.into(), "$'é".repeat(usize::from(n % 3))));
        lease.tokens = if store.supports(Feature::TokenBlocks) { n + 1 } else { 1 };
        tasks.spawn(async move {
            let of_new_key = use_once(&*store, &lease).await;
            assert!(use_once(&*store, &rival(&lease)).await > of_new_key, "tokens do not grow");
        });
    }
    tasks.join_all().await;
}

/// Resends a request that an overloaded store has refused unsent.
async fn sent<T, F: Future<Output = Result<T, StoreError>>>(request: impl Fn() -> F) -> T {
    for _ in 0..600 {
        match request().await {
            Err(error) if error.cause_message().starts_with(OVERLOADED) && !error.is_unknown() => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            result => return result.unwrap(),
        }
    }
    panic!("the store stays overloaded")
}

async fn use_once<S: Store>(store: &S, lease: &Lease) -> FencingToken {
    let other = rival(lease);
    let Acquired::Granted { token, .. } = sent(|| store.acquire_one(lease)).await else {
        panic!("a free key is busy")
    };
    assert!(matches!(sent(|| store.acquire_one(&other)).await, Acquired::Taken { .. }));
    assert_eq!(sent(|| store.renew(&other)).await, Renewed::Lost);
    assert_ne!(sent(|| store.release_one(&other, None)).await, Released::Released);
    assert!(matches!(sent(|| store.renew(lease)).await, Renewed::Renewed { .. }));

    let record = sent(|| store.inspect(&lease.key)).await.unwrap();
    assert_eq!(record.token.get(), token.get() + u64::from(lease.tokens) - 1);
    let RecordState::Held { holder, remaining, .. } = &record.state else { panic!("not held: {record:?}") };
    assert_eq!(holder.to_string(), lease.holder.to_string());
    assert!(remaining.abs_diff(lease.ttl) < Duration::from_secs(50), "{remaining:?} of {:?}", lease.ttl);

    assert_eq!(sent(|| store.release_one(lease, None)).await, Released::Released);
    let state = sent(|| store.inspect(&lease.key)).await.map(|record| record.state);
    assert!(!matches!(state, Some(RecordState::Held { .. })));
    token
}

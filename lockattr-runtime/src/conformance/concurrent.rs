//! Many requests through one handle at once, which a store may combine.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::bench::{Bench, assert_busy, is_held, must_acquire, rival};
use crate::lease::{FencingToken, Holder, Lease, RecordState, Released, Renewed};
use crate::store::{Feature, Store};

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

async fn use_once<S: Store>(store: &S, lease: &Lease) -> FencingToken {
    let (token, other) = (must_acquire(store, lease).await, rival(lease));
    assert_busy(store, &other).await;
    assert_eq!(store.renew(&other).await.unwrap(), Renewed::Lost);
    assert_ne!(store.release(&other, None).await.unwrap(), Released::Released);
    assert!(matches!(store.renew(lease).await.unwrap(), Renewed::Renewed { .. }));
    let record = store.inspect(&lease.key).await.unwrap().unwrap();
    assert_eq!(record.token.get(), token.get() + u64::from(lease.tokens) - 1);
    let RecordState::Held { holder, remaining, .. } = &record.state else { panic!("not held: {record:?}") };
    assert_eq!(holder.to_string(), lease.holder.to_string());
    assert!(remaining.abs_diff(lease.ttl) < Duration::from_secs(50), "{remaining:?} of {:?}", lease.ttl);
    assert_eq!(store.release(lease, None).await.unwrap(), Released::Released);
    assert!(!is_held(store, &lease.key).await);
    token
}

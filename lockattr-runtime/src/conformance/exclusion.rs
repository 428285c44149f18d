//! A key has one holder at a time, and a free key is always granted.

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::task::JoinSet;

use super::fixture::{Bench, assert_busy, eventually, is_held, must_acquire, resend, retry, rival};
use crate::lease::{Acquired, Lease, Mode};
use crate::store::{Feature, Store, StoreError, StoreExt as _};

pub(super) async fn a_free_key_is_granted<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("free");
    assert_eq!(bench.store.inspect(&lease.key).await.unwrap(), None);
    match bench.store.acquire_one(&lease).await.unwrap() {
        Acquired::Granted { remaining, .. } => {
            assert!(remaining <= lease.ttl && remaining > Duration::ZERO, "{remaining:?}");
        }
        other => panic!("{other:?}"),
    }
    assert!(is_held(&*bench.store, &lease.key).await);
}

pub(super) async fn a_held_key_is_refused_and_names_its_holder<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("held");
    must_acquire(&*bench.store, &lease).await;
    match bench.store.acquire_one(&rival(&lease)).await.unwrap() {
        Acquired::Taken { remaining, holder, .. } => {
            assert!(remaining <= lease.ttl, "{remaining:?}");
            assert!(
                holder.is_none_or(|holder| holder == lease.holder),
                "the response names the wrong holder"
            );
        }
        other => panic!("{other:?}"),
    }
}

pub(super) async fn a_live_lease_is_not_taken_over_by_an_equal_request<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("equal");
    must_acquire(&*bench.store, &lease).await;
    for _ in 0..20 {
        assert_busy(&*bench.store, &rival(&lease)).await;
    }
    assert!(is_held(&*bench.store, &lease.key).await);
}

pub(super) async fn another_handle_sees_the_lease<S: Store>(bench: &Bench<S>) {
    let (here, there) = (&*bench.store, bench.new_handle().await);
    let lease = bench.lease("shared");
    must_acquire(here, &lease).await;
    assert_busy(&there, &rival(&lease)).await;
    there.release_one(&lease, None).await.unwrap();
    must_acquire(here, &rival(&lease)).await;
}

pub(super) async fn different_keys_do_not_exclude_each_other<S: Store>(bench: &Bench<S>) {
    for name in ["a", "b", "aa", "a:b", "a/b"] {
        must_acquire(&*bench.store, &bench.lease(name)).await;
    }
}

pub(super) async fn of_many_first_requests_one_is_granted<S: Store>(bench: &Bench<S>) {
    for round in 0..20 {
        let lease = bench.lease(&format!("first{round}"));
        let mut requests = JoinSet::new();
        for _ in 0..8 {
            let (store, lease) = (bench.new_handle().await, rival(&lease));
            // A conflict may be an error, but never a grant.
            requests.spawn(
                async move { retry(20, StoreError::is_retryable, || store.acquire_one(&lease)).await },
            );
        }
        let responses = requests.join_all().await;
        let grants = responses.iter().filter(|response| matches!(response, Acquired::Granted { .. })).count();
        assert_eq!(grants, 1, "{responses:?}");
    }
}

pub(super) async fn of_many_first_requests_at_most_one_is_granted<S: Store>(bench: &Bench<S>) {
    for round in 0..20 {
        let lease = bench.lease(&format!("first{round}"));
        let mut requests = JoinSet::new();
        for _ in 0..8 {
            let (store, lease) = (bench.new_handle().await, rival(&lease));
            requests.spawn(async move {
                let response = store.acquire_one(&lease).await;
                if response.is_err() {
                    resend(|| store.release_one(&lease, None)).await;
                }
                response
            });
        }
        let responses = requests.join_all().await;
        let grants =
            responses.iter().filter(|response| matches!(response, Ok(Acquired::Granted { .. }))).count();
        assert!(grants <= 1, "{responses:?}");
        if grants == 0 {
            eventually("rejected requests to be cleaned up", async || {
                let response = bench.store.acquire_one(&rival(&lease)).await;
                matches!(response, Ok(Acquired::Granted { .. })).then_some(())
            })
            .await;
        }
    }
}

pub(super) async fn a_mode_that_is_not_supported_is_refused<S: Store>(bench: &Bench<S>) {
    let modes = [(Feature::Shared, Mode::Shared), (Feature::Permits, Mode::Permits(NonZeroU32::MIN))];
    for (feature, mode) in modes {
        if bench.store.supports(feature) {
            continue;
        }
        let lease = Lease { mode, ..bench.lease("mode") };
        let error =
            bench.store.acquire_one(&lease).await.expect_err("an unsupported request should be rejected");
        assert!(!error.is_unknown());
        assert!(!is_held(&*bench.store, &lease.key).await);
    }
}

//! A key that is released with `keep` stays reserved, without a holder, until that long after its grant.

use std::time::Duration;

use super::fixture::{
    Bench, assert_busy, eventually, must_acquire, rival, state, take_over, wait_until_free,
};
use crate::lease::{Acquired, Forced, Lease, Mode, RecordState, Released, Renewed};
use crate::store::{Feature, ListRequest, Store, StoreExt as _};
use crate::time::Moment;

pub(super) async fn a_kept_key_is_taken_until_its_time_and_then_free<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("kept");
    let keep = bench.short_lease("").ttl;
    let sent = Moment::now();
    let token = must_acquire(store, &lease).await;
    assert_eq!(store.release_one(&lease, Some(keep)).await.unwrap(), Released::Released);
    let next = take_over(store, &rival(&lease)).await;
    let waited = Moment::now().since(sent);
    assert!(waited >= keep * 49 / 50, "free after {waited:?} of {keep:?}");
    assert!(next > token);
}

pub(super) async fn a_kept_key_has_no_owner<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("kept");
    let token = must_acquire(store, &lease).await;
    store.release_one(&lease, Some(lease.ttl)).await.unwrap();
    assert_eq!(store.renew(&lease).await.unwrap(), Renewed::Lost);
    assert_eq!(store.acquire_one(&lease).await.unwrap(), Acquired::Spent);
    match store.acquire_one(&rival(&lease)).await.unwrap() {
        Acquired::Taken { remaining, holder, .. } => {
            assert!(remaining <= lease.ttl && remaining > Duration::ZERO, "{remaining:?}");
            assert_eq!(holder, None, "a reserved key should have no holder");
        }
        other => panic!("{other:?}"),
    }
    let record = store.inspect(&lease.key).await.unwrap().expect("a reserved key should have a record");
    assert_eq!(record.token, token);
    assert!(matches!(record.state, RecordState::Kept { remaining } if remaining <= lease.ttl), "{record:?}");
    let listed = store.list(ListRequest::new(&bench.prefix, None, 10)).await.unwrap();
    assert!(matches!(listed[..], [ref record] if matches!(record.state, RecordState::Kept { .. })));
}

pub(super) async fn a_kept_key_needs_no_lock_delay<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("kept");
    must_acquire(store, &lease).await;
    store.release_one(&lease, Some(bench.short_lease("").ttl)).await.unwrap();
    take_over(store, &Lease { lock_delay: Duration::from_secs(600), ..rival(&lease) }).await;
}

pub(super) async fn keep_counts_from_the_grant<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("kept");
    let keep = bench.short_lease("").ttl;
    must_acquire(store, &lease).await;
    let granted = Moment::now();
    eventually("the minimum hold to end", async || (Moment::now().since(granted) > keep).then_some(())).await;
    store.release_one(&lease, Some(keep)).await.unwrap();
    must_acquire(store, &rival(&lease)).await;
}

pub(super) async fn a_second_release_changes_no_keep<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let (kept, freed) = (bench.lease("kept"), bench.lease("freed"));
    must_acquire(store, &kept).await;
    store.release_one(&kept, Some(kept.ttl)).await.unwrap();
    assert_eq!(store.release_one(&kept, None).await.unwrap(), Released::AlreadyReleased);
    assert_busy(store, &rival(&kept)).await;

    must_acquire(store, &freed).await;
    store.release_one(&freed, None).await.unwrap();
    assert_eq!(store.release_one(&freed, Some(freed.ttl)).await.unwrap(), Released::AlreadyReleased);
    must_acquire(store, &rival(&freed)).await;
}

pub(super) async fn a_kept_key_can_be_forced<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("kept");
    let token = must_acquire(store, &lease).await;
    store.release_one(&lease, Some(lease.ttl)).await.unwrap();
    assert_eq!(store.force_release(&lease.key, token).await.unwrap(), Forced::Released);
    assert_ne!(store.acquire_one(&lease).await.unwrap(), Acquired::granted(token, lease.ttl));
    assert!(must_acquire(store, &rival(&lease)).await > token);
}

pub(super) async fn a_lost_lease_is_not_kept<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.short_lease("lost");
    must_acquire(store, &lease).await;
    wait_until_free(store, &lease.key).await;
    let response = store.release_one(&lease, Some(Duration::from_secs(600))).await.unwrap();
    assert_eq!(response, Released::Released);
    assert!(matches!(state(store, &lease.key).await, None | Some(RecordState::Free)));
    must_acquire(store, &rival(&lease)).await;
}

pub(super) async fn a_late_success_is_kept<S: Store>(bench: &Bench<S>) {
    check_late_success(bench, Mode::Exclusive).await;
}

pub(super) async fn a_late_success_of_a_reader_is_kept<S: Store>(bench: &Bench<S>) {
    check_late_success(bench, Mode::Shared).await;
}

async fn check_late_success<S: Store>(bench: &Bench<S>, mode: Mode) {
    let (store, next) = (&*bench.store, bench.lease("late"));
    let lease = Lease { mode, ..bench.short_lease("late") };
    must_acquire(store, &lease).await;
    wait_until_expired(store, &lease).await;
    let success = Lease { is_success: true, ..lease };
    assert_eq!(store.release_one(&success, Some(next.ttl)).await.unwrap(), Released::Released);
    if store.supports(Feature::LateSuccess) {
        assert_kept(&bench.new_handle().await, &next).await;
    }
}

pub(super) async fn a_late_success_keeps_all_its_keys<S: Store>(bench: &Bench<S>) {
    let (store, keep) = (&*bench.store, bench.lease("").ttl);
    let first = bench.short_lease("a");
    let leases = [first.clone(), Lease { key: bench.key("b"), ..first }];
    for lease in &leases {
        must_acquire(store, lease).await;
    }
    for lease in &leases {
        wait_until_expired(store, lease).await;
    }
    let successes = leases.map(|lease| Lease { is_success: true, ..lease });
    assert_eq!(store.release_many(&successes, Some(keep)).await.unwrap(), Released::Released);
    if store.supports(Feature::LateSuccess) {
        assert_kept(store, &bench.lease("a")).await;
        assert_kept(store, &bench.lease("b")).await;
    }
}

pub(super) async fn a_late_success_does_not_disturb_its_successor<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let (lease, next) = (bench.short_lease("late"), bench.lease("late"));
    must_acquire(store, &lease).await;
    take_over(store, &next).await;
    let success = Lease { is_success: true, ..lease };
    assert_eq!(store.release_one(&success, Some(next.ttl)).await.unwrap(), Released::NotHeld);
    assert_eq!(store.release_one(&next, None).await.unwrap(), Released::Released);
    must_acquire(store, &rival(&next)).await;
}

/// Waits until the key of `lease` has no holder in any mode.
async fn wait_until_expired<S: Store>(store: &S, lease: &Lease) {
    eventually("the lease to expire", async || {
        matches!(state(store, &lease.key).await, None | Some(RecordState::Free)).then_some(())
    })
    .await;
}

/// Asserts that a minimum hold keeps `next` out.
async fn assert_kept<S: Store>(store: &S, next: &Lease) {
    let found = state(store, &next.key).await;
    assert!(matches!(found, Some(RecordState::Kept { .. })), "expected a minimum hold, got {found:?}");
    assert_busy(store, next).await;
}

/// Dropping the handle simulates the end of its process, including any session that the store keeps for it.
pub(super) async fn a_minimum_hold_outlasts_its_process<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("kept");
    let other = bench.new_handle().await;
    must_acquire(&other, &lease).await;
    assert_eq!(other.release_one(&lease, Some(lease.ttl)).await.unwrap(), Released::Released);
    drop(other);
    tokio::time::sleep(bench.short_lease("").ttl * 2).await;
    assert_busy(&*bench.store, &rival(&lease)).await;
}

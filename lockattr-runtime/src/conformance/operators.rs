//! The operator commands: inspect, list, force-release and audit.

use std::time::Duration;

use super::fixture::{Bench, eventually, is_held, must_acquire, rival, state, wait_until_free};
use crate::lease::{Acquired, FencingToken, Forced, Lease, Owner, RecordState, Released, Renewed};
use crate::store::{Feature, ListRequest, Store, StoreExt as _};

pub(super) async fn inspect_shows_what_a_key_is<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("seen");
    assert_eq!(store.inspect(&lease.key).await.unwrap(), None);
    let token = must_acquire(store, &lease).await;
    eventually("the record's age to increase", async || {
        let record = store.inspect(&lease.key).await.unwrap().expect("the key should be held");
        assert_eq!((&record.key, record.token), (&lease.key, token));
        let RecordState::Held { remaining, age, holder } = record.state else { panic!("{record:?}") };
        assert_eq!(holder, lease.holder);
        assert!(remaining <= lease.ttl && remaining + age + Duration::from_secs(60) > lease.ttl);
        (age > Duration::ZERO && remaining < lease.ttl).then_some(())
    })
    .await;
    store.release_one(&lease, None).await.unwrap();
    assert!(matches!(state(store, &lease.key).await, None | Some(RecordState::Free)));
}

pub(super) async fn list_shows_what_is_not_free<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let (held, freed, expired) = (bench.lease("held"), bench.lease("freed"), bench.short_lease("expired"));
    let token = must_acquire(store, &held).await;
    must_acquire(store, &freed).await;
    must_acquire(store, &expired).await;
    store.release_one(&freed, None).await.unwrap();
    wait_until_free(store, &expired.key).await;
    let listed = store.list(ListRequest::new(&bench.prefix, None, 10)).await.unwrap();
    assert_eq!(listed.len(), 1, "{listed:?}");
    assert_eq!((&listed[0].key, listed[0].token), (&held.key, token));
    assert!(matches!(&listed[0].state, RecordState::Held { holder, .. } if *holder == held.holder));
    assert_eq!(store.list(ListRequest::new(&bench.prefix, Some(&held.key), 10)).await.unwrap(), []);
    assert_eq!(store.list(ListRequest::new(&bench.key("nothing"), None, 10)).await.unwrap(), []);
    assert_eq!(store.list(ListRequest::new(&bench.prefix, None, 0)).await.unwrap(), []);
    // The empty prefix is everything in the storage.
    assert!(
        store
            .list(ListRequest::new("", None, 100_000))
            .await
            .unwrap()
            .iter()
            .any(|record| record.key == held.key)
    );
}

pub(super) async fn free_keys_with_recent_runs_are_listed<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    assert!(store.supports(Feature::RecentRuns), "the `recent_runs` row requires `Feature::RecentRuns`");
    let list = async |after: Option<&str>, limit: usize, within: Duration| {
        let page =
            store.list(ListRequest::new(&bench.prefix, after, limit).with_recent_runs(within)).await.unwrap();
        page.into_iter().map(|record| record.key).collect::<Vec<_>>()
    };
    let hour = Duration::from_hours(1);
    let [freed, mut failed, held] = ["a", "b", "c"].map(|name| bench.lease(name));
    if store.supports(Feature::RerunFailed) {
        // A failed run gives its window back, which must not make it look old.
        (failed.owner, failed.once_per) = (Owner::random().into_provisional(), Some(24 * hour));
    }
    for lease in [&freed, &failed, &held] {
        must_acquire(store, lease).await;
    }
    store.release_one(&freed, None).await.unwrap();
    store.release_one(&failed.clone_with_window_unused(), None).await.unwrap();

    let keys = [freed.key, failed.key, held.key];
    for within in [hour, Duration::MAX] {
        assert_eq!(list(None, 10, within).await, keys);
    }
    assert_eq!(list(None, 2, hour).await, keys[..2]);
    assert_eq!(list(Some(&*keys[0]), 1, hour).await, keys[1..2]);
    assert_eq!(list(None, 0, hour).await, keys[..0]);
    eventually("a page that skips the old runs and has the held key", async || {
        (list(None, 1, Duration::ZERO).await == keys[2..]).then_some(())
    })
    .await;
}

pub(super) async fn force_needs_the_observed_token<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("stuck");
    let token = must_acquire(store, &lease).await;
    for wrong in [token.get() - 1, token.get() + 1, 0] {
        let response = store.force_release(&lease.key, FencingToken::new(wrong)).await.unwrap();
        assert_eq!(response, Forced::StaleToken);
    }
    assert!(is_held(store, &lease.key).await);
    assert_eq!(store.force_release(&lease.key, token).await.unwrap(), Forced::Released);
    assert_eq!(store.force_release(&lease.key, token).await.unwrap(), Forced::StaleToken);
    let forced = store.inspect(&lease.key).await.unwrap();
    assert!(forced.as_ref().is_none_or(|record| record.token > token), "{forced:?}");
    let next = must_acquire(store, &rival(&lease)).await;
    assert!(next > token && forced.is_none_or(|record| next > record.token));
    // A token that was observed earlier must not end the next holder's lease.
    assert_eq!(store.force_release(&lease.key, token).await.unwrap(), Forced::StaleToken);
    assert!(is_held(store, &lease.key).await);
}

pub(super) async fn a_forced_attempt_is_over_for_good<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("forced");
    let token = must_acquire(store, &lease).await;
    store.force_release(&lease.key, token).await.unwrap();
    assert_eq!(store.renew(&lease).await.unwrap(), Renewed::Lost);
    assert_eq!(store.acquire_one(&lease).await.unwrap(), Acquired::Spent);
    assert_ne!(store.release_one(&lease, None).await.unwrap(), Released::Released);
    assert!(!is_held(store, &lease.key).await);
    assert!(
        must_acquire(store, &Lease { lock_delay: Duration::from_secs(600), ..rival(&lease) }).await > token
    );
    assert_ne!(store.release_one(&lease, None).await.unwrap(), Released::Released);
    assert!(is_held(store, &lease.key).await);
}

pub(super) async fn an_expired_lease_can_be_forced<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.short_lease("expired");
    let token = must_acquire(store, &lease).await;
    wait_until_free(store, &lease.key).await;
    // The expired lease still blocks requests that have a lock delay.
    assert_eq!(store.force_release(&lease.key, token).await.unwrap(), Forced::Released);
    assert_eq!(store.force_release(&lease.key, token).await.unwrap(), Forced::StaleToken);
    assert!(
        must_acquire(store, &Lease { lock_delay: Duration::from_secs(600), ..rival(&lease) }).await > token
    );
}

pub(super) async fn force_of_an_unknown_key_creates_nothing<S: Store>(bench: &Bench<S>) {
    let key = bench.key("unknown");
    assert_eq!(bench.store.force_release(&key, FencingToken::new(0)).await.unwrap(), Forced::StaleToken);
    assert_eq!(bench.store.force_release(&key, FencingToken::new(1)).await.unwrap(), Forced::StaleToken);
    assert_eq!(bench.store.inspect(&key).await.unwrap(), None);
}

pub(super) async fn audit_and_bounds_answer<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let audit = store.audit().await.unwrap();
    assert!(audit.findings.iter().all(|finding| !finding.text.is_empty() && finding.level >= audit.level));
    let range = store.info().ttl_range;
    assert!(range.min < range.max && range.min <= Duration::from_secs(10), "{range:?}");
    let name = store.info().name;
    assert!(!name.is_empty() && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()));
}

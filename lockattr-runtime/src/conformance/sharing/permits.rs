//! Semaphores: a key has at most as many holders as permits.

use std::num::NonZeroU32;
use std::time::Duration;

use futures_util::future::join_all;

use super::{contend, reader};
use crate::conformance::fixture::{
    ATTEMPTS_IN_A_CROWD, Bench, assert_busy, must_acquire, retry, rival, state, take_over,
};
use crate::lease::{Acquired, Lease, Mode, RecordState, Released, Renewed};
use crate::store::{Store, StoreError, StoreExt as _};
use crate::time::Moment;

fn permits(lease: &Lease, count: u32) -> Lease {
    Lease { mode: Mode::Permits(NonZeroU32::new(count).unwrap()), ..rival(lease) }
}

pub(in crate::conformance) async fn as_many_are_in_as_there_are_permits<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let first = permits(&bench.lease("k"), 3);
    let inside = [first.clone(), rival(&first), rival(&first)];
    for lease in &inside {
        must_acquire(store, lease).await;
    }
    let next = rival(&first);
    assert_busy(store, &next).await;
    assert_busy(store, &bench.lease("k")).await;
    store.release_one(&inside[1], None).await.unwrap();
    must_acquire(store, &next).await;
    assert_busy(store, &rival(&first)).await;
}

pub(in crate::conformance) async fn a_place_is_free_when_its_lease_has_expired<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let staying = permits(&bench.lease("k"), 2);
    must_acquire(store, &staying).await;
    must_acquire(store, &permits(&bench.short_lease("k"), 2)).await;
    take_over(store, &rival(&staying)).await;
    assert_busy(store, &rival(&staying)).await;
    assert!(matches!(store.renew(&staying).await.unwrap(), Renewed::Renewed { .. }));
}

pub(in crate::conformance) async fn a_minimum_hold_keeps_a_place<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let first = permits(&bench.lease("k"), 1);
    must_acquire(store, &first).await;
    let keep = first.ttl;
    assert_eq!(store.release_one(&first, Some(keep)).await.unwrap(), Released::Released);
    let response = store.acquire_one(&rival(&first)).await.unwrap();
    let Acquired::Taken { remaining, holder, .. } = response else {
        panic!("expected the permit to be reserved, got {response:?}")
    };
    assert!(remaining <= keep && holder.is_none(), "{holder:?}");
    assert_eq!(store.release_one(&first, None).await.unwrap(), Released::AlreadyReleased);
    assert!(matches!(state(store, &first.key).await, Some(RecordState::Kept { .. })));

    // A hold that is short enough to wait for could end during the checks above.
    let brief = permits(&bench.lease("brief"), 1);
    let keep = bench.short_lease("").ttl;
    let sent = Moment::now();
    must_acquire(store, &brief).await;
    assert_eq!(store.release_one(&brief, Some(keep)).await.unwrap(), Released::Released);
    take_over(store, &rival(&brief)).await;
    let waited = Moment::now().since(sent);
    assert!(waited >= keep * 49 / 50, "free after {waited:?} of {keep:?}");
}

/// Enough holds for the built-in stores to merge them twice, from callers that race.
pub(in crate::conformance) async fn a_large_rate_limit_admits_exactly_its_count<S: Store>(bench: &Bench<S>) {
    const COUNT: u32 = 110;
    let first = permits(&bench.lease("k"), COUNT);
    let is_race = |error: &StoreError| error.has_lost_races() || error.is_unknown();
    let call_until_full = async || {
        let (store, mut admitted) = (bench.new_handle().await, 0);
        loop {
            let lease = rival(&first);
            match retry(ATTEMPTS_IN_A_CROWD, is_race, || store.acquire_one(&lease)).await {
                Acquired::Granted { .. } => admitted += 1,
                Acquired::Taken { .. } => return admitted,
                other => panic!("{other:?}"),
            }
            retry(ATTEMPTS_IN_A_CROWD, is_race, || store.release_one(&lease, Some(Duration::from_hours(1))))
                .await;
            assert!(admitted <= COUNT);
        }
    };

    let admitted: u32 = join_all([(); 3].map(|()| call_until_full())).await.into_iter().sum();
    assert_eq!(admitted, COUNT);
    assert!(matches!(state(&*bench.store, &first.key).await, Some(RecordState::Kept { .. })));
}

/// Readers are refused. A store may refuse another count too, but if it admits that, it applies the caller's own.
pub(in crate::conformance) async fn another_number_of_permits_is_refused<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let two = permits(&bench.lease("k"), 2);
    must_acquire(store, &two).await;
    let response = store.acquire_one(&reader(&two)).await.unwrap();
    assert!(matches!(response, Acquired::OtherMode { mode, .. } if mode == two.mode), "{response:?}");
    let mut inside = vec![two.clone(), permits(&two, 3)];
    match store.acquire_one(&inside[1]).await.unwrap() {
        Acquired::OtherMode { mode, .. } => assert_eq!(mode, two.mode),
        response => {
            assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");
            assert_busy(store, &rival(&two)).await;
            inside.push(permits(&two, 3));
            must_acquire(store, &inside[2]).await;
            assert_busy(store, &permits(&two, 3)).await;
        }
    }
    for lease in &inside {
        store.release_one(lease, None).await.unwrap();
    }
    must_acquire(store, &permits(&two, 4)).await;
}

pub(in crate::conformance) async fn permits_are_never_exceeded<S: Store>(bench: &Bench<S>) {
    let one = (permits(&bench.lease("k"), 3), 33);
    contend(bench, &vec![one; 7]).await;
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::a_large_rate_limit_admits_exactly_its_count as case;
    use crate::conformance::fixture::run;
    use crate::store::{Fault, FaultStore, MemoryStore, Verb};

    #[test]
    fn an_unknown_outcome_does_not_fail_the_large_rate_limit() {
        for verb in [Verb::Acquire, Verb::Release] {
            for fault in [Fault::LoseRequest, Fault::LoseAnswer] {
                let store = FaultStore::new(MemoryStore::new());
                store.faults().once(verb, fault);
                run(move |_| ready(store.clone()), "unknown", "unknown", |bench| Box::pin(case(bench)));
            }
        }
    }
}

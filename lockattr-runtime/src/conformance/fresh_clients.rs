//! Time passes between short-lived processes: every acquisition comes from a new client, as with cron.

use std::num::NonZeroU32;
use std::time::Duration;

use super::fixture::{Bench, eventually, must_acquire, rival};
use crate::lease::{Acquired, Lease, Mode, Renewed};
use crate::store::{Store, StoreExt as _};
use crate::time::Moment;

const TWO_PERMITS: Mode = Mode::Permits(NonZeroU32::MIN.saturating_add(1));
/// The pause between two runs.
const INTERVAL: Duration = Duration::from_millis(200);

/// Tries once from a new client, with a new owner. Returns the lease if it was granted.
async fn try_acquire<S: Store>(bench: &Bench<S>, like: &Lease) -> Option<Lease> {
    let lease = rival(like);
    match bench.new_handle().await.acquire_one(&lease).await.unwrap() {
        Acquired::Granted { .. } => Some(lease),
        Acquired::Taken { .. } => None,
        other => panic!("expected {} to be granted or held, got {other:?}", lease.key),
    }
}

async fn release<S: Store>(bench: &Bench<S>, lease: &Lease, keep: Option<Duration>) {
    bench.new_handle().await.release_one(lease, keep).await.unwrap();
}

/// Repeats `run` until it succeeds, which must not be earlier than `min_wait` after `start`.
async fn succeeds_after(start: Moment, min_wait: Duration, mut run: impl AsyncFnMut() -> Option<Lease>) {
    eventually("a new client to acquire the key", async || {
        tokio::time::sleep(INTERVAL).await;
        run().await
    })
    .await;
    let waited = Moment::now().since(start);
    assert!(waited >= min_wait * 49 / 50, "acquired after {waited:?} of {min_wait:?}");
}

pub(super) async fn a_crashed_lease_and_its_lock_delay_end<S: Store>(bench: &Bench<S>) {
    let (crashed, start) = (bench.short_lease("k"), Moment::now());
    must_acquire(&bench.new_handle().await, &crashed).await;
    let next = Lease { lock_delay: Duration::from_millis(500), ..bench.lease("k") };
    succeeds_after(start, crashed.ttl + next.lock_delay, async || try_acquire(bench, &next).await).await;
}

pub(super) async fn a_crashed_permit_returns_while_another_is_renewed<S: Store>(bench: &Bench<S>) {
    let (crashed, start) = (Lease { mode: TWO_PERMITS, ..bench.short_lease("k") }, Moment::now());
    must_acquire(&bench.new_handle().await, &crashed).await;
    let job = Lease { mode: TWO_PERMITS, ..bench.lease("k") };
    let running = try_acquire(bench, &job).await.expect("one permit should be free");
    succeeds_after(start, crashed.ttl, async || {
        assert!(matches!(bench.new_handle().await.renew(&running).await.unwrap(), Renewed::Renewed { .. }));
        try_acquire(bench, &job).await
    })
    .await;
}

pub(super) async fn a_crashed_reader_expires_while_others_come_and_go<S: Store>(bench: &Bench<S>) {
    let (crashed, start) = (Lease { mode: Mode::Shared, ..bench.short_lease("k") }, Moment::now());
    must_acquire(&bench.new_handle().await, &crashed).await;
    let job = Lease { mode: Mode::Shared, ..bench.lease("k") };
    succeeds_after(start, crashed.ttl, async || {
        let reader = try_acquire(bench, &job).await.expect("readers should share the key");
        release(bench, &reader, None).await;
        try_acquire(bench, &bench.lease("k")).await
    })
    .await;
}

pub(super) async fn a_minimum_hold_ends_while_other_permits_are_in_use<S: Store>(bench: &Bench<S>) {
    let (job, keep) = (Lease { mode: TWO_PERMITS, ..bench.lease("k") }, bench.short_lease("k").ttl);
    let start = Moment::now();
    let finished = try_acquire(bench, &job).await.expect("both permits should be free");
    release(bench, &finished, Some(keep)).await;
    let running = try_acquire(bench, &job).await.expect("one permit should be free");
    succeeds_after(start, keep, async || try_acquire(bench, &job).await).await;
    assert!(matches!(bench.new_handle().await.renew(&running).await.unwrap(), Renewed::Renewed { .. }));
}

//! Runs the three releases of a move from another lock against each other. `benches/peers` uses this for rslock.

use std::pin::Pin;

use lockattr::{LockError, Locker};

use super::new_lock::with_new_lock;

pub(super) const GUIDE: &str = include_str!("../../../docs/reference/moving-from-another-lock.md");

/// A job, which yields `None` if a lock was busy.
pub(super) type Work<'a> = Pin<Box<dyn Future<Output = Option<bool>> + 'a>>;

/// Checks a deployment and a rollback with `old_lock`.
pub(super) async fn check(url: &str, old_lock: impl AsyncFn(Work<'_>) -> Option<bool>) {
    assert!(GUIDE.contains(include_str!("new_lock.rs")), "the guide does not show new_lock.rs");
    let lockers = [Locker::connect(url).await.unwrap(), Locker::connect(url).await.unwrap()];
    let run = async |release, process: usize, work: Work<'_>| match release {
        1 => old_lock(work).await,
        2 => old_lock(Box::pin(new_lock(&lockers[process], work))).await,
        _ => new_lock(&lockers[process], work).await,
    };
    for holder in [1_u8, 2, 3, 2, 1] {
        for rival in 1..=3 {
            let rival_ran = async { Some(run(rival, 1, Box::pin(async { Some(true) })).await.is_some()) };
            let overlapped = run(holder, 0, Box::pin(rival_ran)).await.expect("no lock was left behind");
            assert_eq!(overlapped, holder.abs_diff(rival) == 2, "releases {holder} and {rival}");
        }
    }
}

async fn new_lock(locker: &Locker, work: Work<'_>) -> Option<bool> {
    match with_new_lock(locker, work).await {
        Err(LockError::Busy { .. }) => None,
        output => output.unwrap(),
    }
}

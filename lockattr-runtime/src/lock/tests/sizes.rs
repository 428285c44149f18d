//! The memory that a waiting task needs.

use super::*;
use std::panic::Location;

use crate::LockOptions;
use crate::error::Locked;

/// A hundred thousand tasks may wait, so the memory that each needs beside the caller's own future is
/// bounded.
#[tokio::test(start_paused = true)]
async fn the_futures_of_a_waiter_stay_small() {
    let (locker, _) = locker();
    let options = LockOptions { wait: Wait::Forever, ..LockOptions::default() };
    let now = locker.inner.env.now();
    let waiting = size_of_val(&locker.acquire_without_reentry(
        vec![Locked::from_key("k")],
        &options,
        Location::caller(),
        now,
    ));
    assert!(waiting <= 1200, "{waiting} bytes");
    let entering = size_of_val(&locker.acquire(vec![Locked::from_key("k")], options, Location::caller()));
    assert!(entering <= 480, "{entering} bytes");
}

//! Restored or copied records, which have lost the server-side state that made them expire.

use std::time::{Duration, Instant};

use lockattr::store::custom::{Acquired, Lease, Owner, Store};
use lockattr_runtime::store::StoreExt as _;

use super::common::{lease, must_acquire};

const TTL: Duration = Duration::from_secs(2);

/// Acquires `job`, lets `copy` strip its record, and then polls like cron: with a new client each time.
pub(super) async fn expires_for_new_processes<S: Store>(open: impl AsyncFn() -> S, copy: impl AsyncFnOnce()) {
    let (holder, started) = (open().await, Instant::now());
    must_acquire(&holder, &Lease::new("job", Owner::random(), TTL)).await;
    copy().await;
    while !matches!(open().await.acquire_one(&lease("job")).await.unwrap(), Acquired::Granted { .. }) {
        assert!(started.elapsed() < TTL * 15, "the record never expires");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    assert!(started.elapsed() >= TTL, "the record expired early");
}

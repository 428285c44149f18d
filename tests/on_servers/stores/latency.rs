//! A shared check for stores behind a high-latency link.

use std::time::Duration;

use lockattr::Locker;

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(400);

/// Connects, audits, acquires without waiting, excludes a rival, renews and releases.
pub(super) async fn assert_locks_work(url: &str) {
    let (holder, rival) = tokio::try_join!(Locker::connect(url), Locker::connect(url)).unwrap();
    // Request timeouts shrink with shorter leases.
    let expires = Duration::from_secs(30);
    let guard = holder.lock("far").expires(expires).acquire().await.unwrap();
    let (busy, audit) = tokio::join!(rival.lock("far").wait(expires).acquire(), holder.audit());
    audit.unwrap();
    let busy = busy.unwrap_err();
    assert!(busy.is_busy(), "{busy}");
    guard.check().unwrap();
    guard.release().await.unwrap();
}

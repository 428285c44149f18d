//! Runs the releases of a move from rslock. It is here because only this workspace depends on rslock.
#![cfg(feature = "libraries")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../../../tests/on_servers/migration/new_lock.rs"]
mod new_lock;
mod old_lock;
#[path = "../../../../tests/on_servers/migration/rollout.rs"]
mod rollout;

use lockattr_servers as servers;

use self::rollout::Work;

#[tokio::test]
async fn from_rslock() {
    let server = servers::Server::start(servers::redis::Redis::with(&[])).unwrap();
    let old = rslock::LockManager::new(vec![server.url()]);
    let old_lock = async |work: Work<'_>| old_lock::with_old_lock(&old, work).await.unwrap().flatten();
    rollout::check(&server.url(), old_lock).await;
}

//! What every consumer does with its store.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockattr::{LockError, Locker, distributed_lock};
use tokio::task::JoinSet;

use crate::servers::Failure;

#[distributed_lock(key = "account:{id}", locker = locker, wait = 60)]
async fn update(locker: &Locker, id: u32) -> Result<(), LockError> {
    static HELD: AtomicBool = AtomicBool::new(false);
    assert!(!HELD.swap(true, Ordering::SeqCst), "account {id} has two holders");
    tokio::time::sleep(Duration::from_millis(1)).await;
    HELD.store(false, Ordering::SeqCst);
    Ok(())
}

/// Makes two clients contend for a key, then runs the self-test. Returns one of the clients.
pub(crate) async fn run(
    name: &str,
    connect: impl AsyncFn() -> Result<Locker, LockError>,
) -> Result<Locker, Failure> {
    let (first, second) = (connect().await?, connect().await?);
    let mut tasks = JoinSet::new();
    for locker in [&first, &second].into_iter().cycle().take(20).cloned() {
        tasks.spawn(async move { update(&locker, 7).await });
    }
    tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
    let report = first.self_test(&second).await?;
    assert!(report.passed(), "{name}: {report:?}");
    println!("{name}: ok");
    Ok(first)
}

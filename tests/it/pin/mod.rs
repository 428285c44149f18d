//! Locks in the application's own transactions: a holder that has lost the lock cannot commit.

#[cfg(all(unix, feature = "mysql"))]
mod mysql;
#[cfg(all(unix, feature = "postgres"))]
mod postgres;
mod sqlite;
#[cfg(all(unix, feature = "mysql", feature = "postgres"))]
mod stopped;
#[cfg(all(unix, feature = "postgres"))]
mod unit;

use std::time::Duration;

use lockattr::{Guard, LockError, Locker};

/// Turns off what `MariaDB` enables by default since 11.6.2. To other servers, this is a comment.
#[cfg(all(unix, any(feature = "mysql", feature = "postgres")))]
const ALLOW_OLD_SNAPSHOTS: &str = "/*M!110602 set session innodb_snapshot_isolation = off */";

const MINUTE: Duration = Duration::from_secs(60);

/// The lease is far longer than any test here.
async fn lock(locker: &Locker, key: &str) -> Guard {
    locker.lock(key).expires(MINUTE).wait(MINUTE).acquire().await.unwrap()
}

/// Force-releases the lock of `guard` without its knowledge, and acquires it through `other`.
async fn overtake(other: &Locker, guard: &Guard) -> Guard {
    for record in other.list("", None, 100).await.unwrap() {
        other.force_release(&record.key, record.token).await.unwrap();
    }
    assert!(guard.is_held(), "the guard cannot know of it");
    lock(other, guard.key()).await
}

#[track_caller]
fn assert_lost(pinned: Result<(), LockError>) {
    let error = pinned.unwrap_err();
    assert!(error.is_lost(), "{error}");
}

#[track_caller]
fn assert_not_pinned(pinned: Result<(), LockError>, expected: &str) {
    let error = pinned.unwrap_err();
    let LockError::NotPinned { ref reason, .. } = error else { panic!("{error}") };
    assert!(reason.contains(expected), "{error}");
    assert!(error.to_string().contains("roll back the transaction"), "{error}");
}

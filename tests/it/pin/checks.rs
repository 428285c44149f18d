//! What the tests of pins share between the stores.

use std::time::Duration;

use lockattr::{Guard, LockError, Locker};

pub(super) const MINUTE: Duration = Duration::from_secs(60);

/// The lease is far longer than any test here.
pub(super) async fn lock(locker: &Locker, key: &str) -> Guard {
    locker.lock(key).expires(MINUTE).wait(MINUTE).acquire().await.unwrap()
}

/// Force-releases the lock of `guard` without its knowledge, and acquires it through `other`.
pub(super) async fn overtake(other: &Locker, guard: &Guard) -> Guard {
    for record in other.list("", None, 100).await.unwrap() {
        other.force_release(&record.key, record.token).await.unwrap();
    }
    assert!(guard.is_held(), "the guard cannot know of it");
    lock(other, guard.key()).await
}

#[track_caller]
pub(super) fn assert_lost(pinned: Result<(), LockError>) {
    let error = pinned.unwrap_err();
    assert!(error.is_lost(), "{error}");
}

#[track_caller]
pub(super) fn assert_not_pinned(pinned: Result<(), LockError>, expected: &str) {
    let error = pinned.unwrap_err();
    let LockError::NotPinned { ref reason, .. } = error else { panic!("{error}") };
    assert!(reason.contains(expected), "{error}");
    assert!(error.to_string().contains("roll back the transaction"), "{error}");
}

//! Runs the self-test on a store, and checks its report.

use lockattr::Locker;
use lockattr::store::SelfTest;
use lockattr::store::custom::Store;

pub(super) async fn run<S: Store>(open: impl Fn() -> S) -> SelfTest {
    let (first, second) = (Locker::new(open()), Locker::new(open()));
    // Spawned, since services need the future to be `Send`.
    tokio::spawn(async move { first.self_test(&second).await }).await.unwrap().unwrap()
}

pub(super) fn assert_fails(report: &SelfTest, words: &str) {
    assert!(!report.passed());
    assert!(report.failures().any(|check| check.to_string().contains(words)), "no {words:?} in:\n{report}");
}

//! Tests that have their own locker.

use std::sync::Barrier;
use std::time::{Duration, SystemTime};

use lockattr::store::MemoryStore;
use lockattr::testing::{is_held, isolate, isolate_paused};
use lockattr::{LockError, Locker, distributed_lock, install, installed};

#[distributed_lock(key = "nightly", once_per = "366d")]
async fn job() -> Result<(), LockError> {
    Ok(())
}

#[test]
fn parallel_tests_share_no_lock() {
    #[tokio::main(flavor = "current_thread")]
    async fn test(all: &Barrier) {
        let _locks = isolate();
        // As the application's own setup would.
        install(Locker::new(MemoryStore::new()));
        all.wait();
        tokio::spawn(job()).await.unwrap().unwrap();
        assert!(job().await.unwrap_err().is_done());
    }
    let all = Barrier::new(4);
    std::thread::scope(|scope| drop([(); 4].map(|()| scope.spawn(|| test(&all)))));
}

#[test]
fn the_previous_locker_returns_afterwards() {
    let _outer = isolate();
    install(Locker::new(MemoryStore::new()).prefix("outer:").unwrap());
    let inner = isolate();
    assert_eq!(installed().unwrap().key_prefix(), "");
    drop(inner);
    assert_eq!(installed().unwrap().key_prefix(), "outer:");
}

#[test]
fn handles_may_be_dropped_in_any_order() {
    let [_outer, first, second] = ["outer:", "first:", "second:"].map(|prefix| {
        lockattr::testing::isolate_with(Locker::new(MemoryStore::new()).prefix(prefix).unwrap())
    });
    drop(first);
    assert_eq!(installed().unwrap().key_prefix(), "second:");
    drop(second);
    assert_eq!(installed().unwrap().key_prefix(), "outer:");
}

/// Runs in a child process, since it stops the locker that the other tests share.
#[cfg(unix)]
#[test]
fn a_shutdown_spares_only_what_other_tests_have_isolated() {
    const VARIABLE: &str = "LOCKATTR_TEST_ISOLATED_SHUTDOWN";
    if std::env::var(VARIABLE).is_err() {
        let test = "attribute::isolation::a_shutdown_spares_only_what_other_tests_have_isolated";
        assert!(crate::children::ChildProcess::start(test, VARIABLE, "1").0.wait().unwrap().success());
        return;
    }

    let is_open = |locker: &Locker| crate::support::run(locker.lock("k").run(async |_| ())).is_ok();
    let shut_down = || drop(lockattr::shutdown_blocking(Duration::ZERO).unwrap());
    let plain = Locker::new(MemoryStore::new());
    let formerly_isolated = Locker::clone(&isolate());
    let shared = isolate();
    let replaced = isolate();
    install(Locker::new(MemoryStore::new()));

    let locker = Locker::clone(&shared);
    let other_test = std::thread::spawn(move || {
        let _outer = lockattr::testing::isolate_with(locker);
        let own = isolate();
        shut_down();
        Locker::clone(&own)
    });
    let own = other_test.join().unwrap();
    let untouched = [Locker::clone(&replaced), installed().unwrap()];
    assert_eq!([&own, &*shared, &plain, &formerly_isolated].map(is_open), [false; 4]);
    assert_eq!(untouched.each_ref().map(is_open), [true; 2]);

    // A thread that is not isolated stops everything.
    std::thread::spawn(shut_down).join().unwrap();
    assert_eq!(untouched.each_ref().map(is_open), [false; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_paused_test_waits_releases_and_expires_by_tokios_clock() {
    let hour = Duration::from_secs(3600);
    let locks = isolate_paused();

    for request in
        [locks.lock("k"), locks.lock("k").read(true), locks.lock("k").permits(2), locks.lock_many(["a", "k"])]
    {
        let guard = request.clone().await.unwrap();
        assert!(locks.lock("k").wait(hour).await.unwrap_err().is_busy());
        drop(guard);
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(!is_held("k"));

        let _crashed = request.expires(hour).renew(false).wait(hour).await.unwrap();
        assert!(is_held("k"));
        tokio::time::sleep(hour).await;
        assert!(!is_held("k"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_test_starts_today_and_refuses_blocking_calls() {
    #[distributed_lock(key = "blocking")]
    fn blocking() -> Result<(), LockError> {
        Ok(())
    }

    let before = SystemTime::now();
    let locks = isolate_paused();
    job().await.unwrap();
    let run = locks.inspect("nightly").await.unwrap().unwrap().last_run.unwrap();
    assert!((before..=SystemTime::now()).contains(&run.started_at), "{run:?}");
    assert!(job().await.unwrap_err().is_done());

    assert!(blocking().unwrap_err().to_string().contains("cannot block"));
}

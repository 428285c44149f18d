//! The attribute on a plain `fn`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use lockattr::lease::RecordState;
use lockattr::store::{Fault, FaultStore, Faults, MemoryStore, Verb};
use lockattr::{LockError, Locker, distributed_lock};

use crate::support::{is_held, locker, run};

/// A locker whose releases are delayed, so that the key is still held if a call does not wait for its release.
fn locker_with_slow_release() -> (Locker, Faults) {
    let store = FaultStore::new(MemoryStore::new());
    let faults = store.faults();
    faults.always(Verb::Release, Fault::LateRequest(Duration::from_millis(50)));
    (Locker::new(store), faults)
}

fn is_free(locks: &Locker) -> bool {
    matches!(run(locks.inspect("k")).unwrap().unwrap().state, RecordState::Free)
}

#[distributed_lock(key = "k", locker = locks, wait = "forever", expires = 6)]
fn locked<T>(locks: &Locker, body: impl FnOnce() -> T) -> Result<T, LockError> {
    Ok(body())
}

#[test]
fn threads_exclude_each_other_without_a_runtime() {
    let (locks, count) = (Locker::connect_blocking("memory:").unwrap(), AtomicU32::new(0));
    let increment = || {
        let seen = count.load(Ordering::SeqCst);
        thread::yield_now();
        count.store(seen + 1, Ordering::SeqCst);
    };
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..10).for_each(|_| locked(&locks, increment).unwrap()));
        }
    });
    assert_eq!(count.into_inner(), 40);
    assert!(matches!(Locker::connect_blocking("unknown:"), Err(LockError::Setup { .. })));
}

#[test]
fn the_lock_is_released_before_a_return_or_a_panic() {
    let (locks, _) = locker_with_slow_release();
    assert!(!locked(&locks, || is_free(&locks)).unwrap());
    assert!(is_free(&locks));
    let panic = catch_unwind(AssertUnwindSafe(|| locked(&locks, || panic!("body")))).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"body"));
    assert!(is_free(&locks) && !lockattr::holds("k"));
    catch_unwind(AssertUnwindSafe(|| locks.blocking().run(locks.lock("k"), |_| panic!("body")))).unwrap_err();
    assert!(is_free(&locks));
}

#[test]
fn shutdown_waits_for_a_detached_release() {
    #[distributed_lock(key = "k", locker = locks, release = detached)]
    fn go(locks: &Locker) -> Result<bool, LockError> {
        Ok(lockattr::holds("k"))
    }
    let (locks, _) = locker_with_slow_release();
    assert!(go(&locks).unwrap());
    assert!(locks.shutdown_blocking(Duration::ZERO).unwrap().is_empty());
    assert!(is_free(&locks));
    assert!(matches!(go(&locks), Err(LockError::ShuttingDown { .. })));
}

#[test]
fn the_lease_is_renewed_while_the_body_blocks() {
    let (locks, faults) = locker_with_slow_release();
    let until_renewed = || {
        while faults.calls(Verb::Renew) == 0 {
            assert!(lockattr::holds("k"));
            thread::sleep(Duration::from_millis(10));
        }
    };
    locked(&locks, until_renewed).unwrap();
}

#[test]
fn after_a_loss_the_call_returns_the_result_of_the_body() {
    #[distributed_lock(key = "blocking-lost:{checks}", max_hold = "100ms", held = lock, on_lost = continue)]
    fn go(checks: bool) -> Result<u8, LockError> {
        run(lock.lost());
        if checks {
            lock.check()?;
        }
        Ok(1)
    }
    locker();
    assert_eq!(go(false).unwrap(), 1);
    assert!(matches!(go(true), Err(LockError::Lost { .. })));
}

#[test]
fn on_busy_and_on_error_apply_to_blocking_functions() {
    #[distributed_lock(key = "blocking-busy", on_busy = skip)]
    fn skips() -> Result<Option<u8>, LockError> {
        Ok(Some(1))
    }
    #[distributed_lock(key = "blocking-busy", on_busy = value(n), on_error = panic, mode = read)]
    fn value(n: u8) -> u8 {
        n + 1
    }
    #[distributed_lock(key = "blocking-busy", wait = "10ms", on_error = map(|e| e.is_busy()), permits = 2)]
    fn maps() -> Result<(), bool> {
        Ok(())
    }
    #[distributed_lock(key = "blocking-busy", on_error = handle(|e| e.http_status()))]
    fn handles() -> impl Into<u16> {
        200
    }
    let all = || (skips().unwrap(), value(1), maps(), handles().into());
    let guard = locker().lock("blocking-busy").acquire_blocking().unwrap();
    assert_eq!(all(), (None, 1, Err(true), 409));
    locker().blocking().release(guard).unwrap();
    assert_eq!(all(), (Some(1), 2, Ok(()), 200));
}

#[test]
fn nested_calls_reenter_or_fail_immediately() {
    #[distributed_lock(key = "blocking-nest", wait = "forever")]
    fn exclusive() -> Result<(), LockError> {
        Ok(())
    }
    #[distributed_lock(keys = ["blocking-nest", "blocking-nest:{depth}"], reentrant)]
    fn recurse(depth: u8) -> Result<u8, LockError> {
        let error = exclusive().unwrap_err();
        assert!(
            matches!(error, LockError::WouldDeadlock { place, .. } if place.file() == file!()),
            "{error}"
        );
        let below = if depth == 0 { 0 } else { recurse(depth - 1)? };
        assert!(is_held("blocking-nest"));
        Ok(below + 1)
    }
    #[distributed_lock(key = "blocking-nest")]
    async fn outer() -> Result<u8, LockError> {
        recurse(1)
    }
    assert_eq!(run(outer()).unwrap(), 2);
    assert_eq!(recurse(2).unwrap(), 3);
    assert!(!is_held("blocking-nest") && !is_held("blocking-nest:0"));
}

#[test]
fn blocking_methods_support_borrowed_opaque_and_boxed_returns() {
    struct List(Vec<u8>);
    impl Drop for List {
        fn drop(&mut self) {
            assert!(is_held("blocking-shape"), "arguments are dropped under the lock");
        }
    }
    impl List {
        #[distributed_lock(key = "blocking-shape")]
        fn slot(&mut self, (mut at, _): (usize, u8)) -> Result<&mut u8, LockError> {
            at -= 1;
            Ok(&mut self.0[at])
        }
        #[distributed_lock(key = "blocking-shape")]
        fn doubled(&self) -> Result<impl Iterator<Item = u8>, LockError> {
            Ok(self.0.iter().map(|n| n * 2))
        }
        #[distributed_lock(key = "blocking-shape")]
        fn finish(self, text: &str) -> Result<Box<dyn ToString>, Box<dyn std::error::Error>> {
            if self.0.is_empty() {
                return Ok(Box::new("empty"));
            }
            Ok(Box::new(text.parse::<u8>()?))
        }
    }
    locker();
    let mut list = List(vec![1, 2]);
    *list.slot((1, 0)).unwrap() = 3;
    assert_eq!(list.doubled().unwrap().sum::<u8>(), 10);
    assert_eq!(list.finish("7").unwrap().to_string(), "7");
}

/// Runs in a child process, because the shutdown closes every locker.
#[test]
fn a_global_shutdown_waits_for_dropped_guards() {
    const CHILD: &str = "LOCKATTR_TEST_SHUTDOWN";
    if std::env::var_os(CHILD).is_none() {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let output =
            child.arg("a_global_shutdown_waits_for_dropped_guards").env(CHILD, "1").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
        return;
    }
    let (locks, _) = locker_with_slow_release();
    let _kept = locks.lock("kept").acquire_blocking().unwrap();
    drop(locks.lock("k").acquire_blocking().unwrap());
    assert_eq!(lockattr::shutdown_blocking(Duration::ZERO).unwrap().len(), 1);
    assert!(is_free(&locks));
}

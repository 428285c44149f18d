//! Tests that have their own locker.

use std::sync::Barrier;

use lockattr::store::MemoryStore;
use lockattr::testing::isolate;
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

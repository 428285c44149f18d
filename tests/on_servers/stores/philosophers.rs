//! Many tasks lock overlapping sets of keys in any order. None waits forever, and no two hold a key at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lockattr::store::custom::{Feature, Moment, Store};
use lockattr::store::{FaultStore, MemoryStore};
use lockattr::{Locker, SimMachine, Wait};
use proptest::prelude::*;
use tokio::time::{sleep, timeout};

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The keys that are held now, and the number of completed critical sections.
#[derive(Default)]
struct Table {
    forks: [AtomicBool; KEYS.len()],
    meals: AtomicUsize,
}

impl Table {
    /// Locks the keys at `indices`, in that order, and holds them for a while.
    async fn eat(&self, locker: &Locker, indices: &[usize], hold_time: Duration) {
        let keys = indices.iter().map(|index| KEYS[*index]);
        let forks: BTreeSet<_> = indices.iter().copied().collect();
        let eating = locker.lock_many(keys).wait(Wait::Forever).run(async |held| {
            assert_eq!(held.keys().count(), forks.len());
            for fork in &forks {
                assert!(!self.forks[*fork].swap(true, Ordering::SeqCst), "{} is shared", KEYS[*fork]);
            }
            sleep(hold_time).await;
            for fork in &forks {
                self.forks[*fork].store(false, Ordering::SeqCst);
            }
        });
        eating.await.unwrap();
        self.meals.fetch_add(1, Ordering::SeqCst);
    }
}

/// Each philosopher takes a left and a right fork, in random order, through one of two lockers.
async fn dine<S: Store + Clone>(store: S, meals: u64) {
    let lockers = [Locker::new(store.clone()), Locker::new(store)];
    let table = Arc::new(Table::default());
    let philosophers: Vec<_> = (0..KEYS.len())
        .map(|seat| {
            let (table, locker) = (Arc::clone(&table), lockers[seat % 2].clone());
            tokio::spawn(async move {
                let mut rng = u64::try_from(seat).unwrap() + 1;
                for _ in 0..meals {
                    rng = rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    let mut indices = [seat, (seat + 1) % KEYS.len()];
                    indices.rotate_left(usize::from(rng >> 63 == 1));
                    table.eat(&locker, &indices, Duration::from_millis(1)).await;
                }
            })
        })
        .collect();
    for philosopher in philosophers {
        timeout(Duration::from_secs(2 * 60), philosopher).await.expect("no task waits for ever").unwrap();
    }
    assert_eq!(table.meals.load(Ordering::SeqCst), KEYS.len() * usize::try_from(meals).unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dining_philosophers_do_not_deadlock_on_memory() {
    dine(MemoryStore::new(), 20).await;
}

/// The locker must acquire several keys one by one, because the store cannot do so atomically.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dining_philosophers_do_not_deadlock_without_atomic_many() {
    let store = FaultStore::new(MemoryStore::new());
    store.faults().hide(Feature::AtomicMany);
    dine(store, 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dining_philosophers_do_not_deadlock_on_sqlite() {
    let directory = tempfile::TempDir::new().unwrap();
    let store = lockattr::store::SqliteStore::open(directory.path().join("locks.db")).await.unwrap();
    dine(store, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dining_philosophers_do_not_deadlock_on_redis() {
    let server = super::redis::server::Server::start(&[]);
    dine(server.store().await, 10).await;
}

fn paused_store() -> MemoryStore {
    let start = tokio::time::Instant::now();
    MemoryStore::with_clock(move || {
        let elapsed = start.elapsed();
        (Moment::from_nanos(1) + elapsed, Duration::from_secs(1_700_000_000) + elapsed)
    })
}

/// The indices of a task's keys, its start time, and how long it holds them, in milliseconds.
type TaskPlan = (Vec<usize>, u64, u64);

fn run_tasks(sets: &[TaskPlan], one_by_one: bool) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let store = FaultStore::new(paused_store());
        if one_by_one {
            store.faults().hide(Feature::AtomicMany);
        }
        let lockers = [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
        let table = Arc::new(Table::default());

        let tasks: Vec<_> = sets
            .iter()
            .cloned()
            .enumerate()
            .map(|(number, (indices, start_ms, hold_ms))| {
                let (table, locker) = (Arc::clone(&table), lockers[number % 2].clone());
                tokio::spawn(async move {
                    sleep(Duration::from_millis(start_ms)).await;
                    table.eat(&locker, &indices, Duration::from_millis(hold_ms)).await;
                })
            })
            .collect();

        for task in tasks {
            timeout(Duration::from_secs(5 * 60), task).await.expect("no task waits for ever").unwrap();
        }
        for key in KEYS {
            lockers[0].lock(key).run(async |_| ()).await.expect("no key is left held");
        }
    });
}

/// A task that acquires keys one by one repeatedly releases some of them. That must not cause a livelock of wakeups.
#[test]
fn rolling_back_partial_acquisitions_causes_no_livelock() {
    let guest = |indices: &[usize], start_ms, hold_ms| (indices.to_vec(), start_ms, hold_ms);
    run_tasks(
        &[
            guest(&[4, 1], 55, 303),
            guest(&[4, 3], 9, 373),
            guest(&[3, 4, 2, 3], 203, 250),
            guest(&[2, 0, 3, 4, 4], 93, 262),
            guest(&[1, 3, 4, 2], 260, 20),
            guest(&[2, 1], 53, 194),
            guest(&[3, 1, 1, 1, 0], 177, 224),
            guest(&[4], 204, 285),
            guest(&[4, 3], 385, 303),
            guest(&[1, 4], 26, 395),
            guest(&[1, 4, 0], 127, 123),
        ],
        true,
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_key_sets_are_all_acquired_and_stay_exclusive(
        sets in prop::collection::vec((prop::collection::vec(0..KEYS.len(), 1..7), 0..400_u64, 0..400_u64), 1..12),
        one_by_one: bool,
    ) {
        run_tasks(&sets, one_by_one);
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_error_names_the_held_key() {
    let store = paused_store();
    let [here, there] = [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    let _guard = there.lock("c").acquire().await.unwrap();
    for wait in [0, 3] {
        let result = here.lock_many(["d", "c", "a"]).wait(Duration::from_secs(wait)).acquire().await;
        let error = result.unwrap_err();
        assert!(error.is_busy() && error.key() == Some("c"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_guard_that_moves_to_another_task_keeps_the_lock_there() {
    let locker = Locker::simulated(paused_store(), &SimMachine::new(1));
    let guard = locker.lock("k").expires(Duration::from_secs(1)).acquire().await.unwrap();
    let task = tokio::spawn(async move {
        sleep(Duration::from_secs(30)).await;
        guard.check().unwrap();
        guard.release().await.unwrap();
    });
    sleep(Duration::from_secs(29)).await;
    assert!(locker.lock("k").acquire().await.unwrap_err().is_busy());
    task.await.unwrap();
    drop(locker.lock("k").acquire().await.unwrap());
}

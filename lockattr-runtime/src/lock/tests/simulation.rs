//! Bursts of every kind of call through the dispatcher, on paused time.

use std::collections::HashMap;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::LockBuilder;
use crate::rt::sync::Mutex;
use crate::store::dispatch::{Dispatcher, SlotLimits};
use crate::store::{Audit, Cell, CellStore, Cells, Change, Level, StoreError};

const ROUND_TRIP: Duration = Duration::from_millis(125);
const MEASUREMENT_PERIOD: Duration = Duration::from_secs(5);

/// A store on which an acquisition is a read and a write.
struct SlowCells {
    dispatcher: Dispatcher,
    values: Arc<Mutex<HashMap<String, Vec<u8>>>>,
}

impl SlowCells {
    async fn request<T: Send + 'static>(
        &self,
        key: &str,
        apply: impl FnOnce(&mut Vec<u8>) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let values = Arc::clone(&self.values);
        let key = key.to_owned();
        let request = async move {
            sleep(ROUND_TRIP).await;
            Ok(apply(values.lock().entry(key).or_default()))
        };
        self.dispatcher.send_request_in_slot(request).await
    }
}

impl Cells for SlowCells {
    type Version = Vec<u8>;

    fn name(&self) -> &'static str {
        "distant"
    }

    async fn read(&self, key: &str) -> Result<Cell<Vec<u8>>, StoreError> {
        self.request(key, |value| Cell::new(value.clone(), value.clone())).await
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Vec<u8>,
        change: Change<'_>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let seen = seen.clone();
        let new = change.bytes().to_vec();
        let swap = move |value: &mut Vec<u8>| {
            (*value == seen).then(|| {
                value.clone_from(&new);
                new
            })
        };
        self.request(key, swap).await
    }

    async fn scan(
        &self,
        _: &str,
        _: Option<&str>,
        _: usize,
    ) -> Result<Vec<(String, Cell<Vec<u8>>)>, StoreError> {
        Ok(Vec::new())
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        Ok(Audit::new(Level::P2, Vec::new()))
    }
}

type RequestKind = fn(&Locker, String) -> LockBuilder;

const REQUEST_KINDS: [RequestKind; 6] = [
    |locker, key| locker.lock(key),
    |locker, key| locker.lock_many([format!("{key}:from"), format!("{key}:to")]),
    |locker, key| locker.lock(key).read(true),
    |locker, key| locker.lock(key).permits(3),
    |locker, key| locker.lock(key).once_per(3_600 * SECOND),
    |locker, key| locker.lock(key).min_hold(30 * SECOND),
];

fn slow_locker() -> Locker {
    let dispatcher = Dispatcher::simulated(SlotLimits { renewals: 4, releases: 3, others: 3 });
    let cells = SlowCells { dispatcher: dispatcher.clone(), values: Arc::default() };
    // On the real clock, a lease would expire while a slow machine computes the burst.
    let machine = SimMachine::new(1);
    Locker::simulated(CellStore::with_env(cells, Some(dispatcher), Arc::new(machine)), &SimMachine::new(1))
}

/// Returns how many calls of a tenfold burst complete, and how many a steady load would.
async fn burst(kind: RequestKind, wait: Duration) -> (usize, usize) {
    let locker = slow_locker();
    let end = Instant::now() + wait.max(MEASUREMENT_PERIOD);
    let steady = (0..8).map(|task| {
        let locker = locker.clone();
        async move {
            let mut done = 0;
            while Instant::now() < end {
                kind(&locker, format!("{task}:{done}")).run(async |_| ()).await.expect("the key is free");
                done += 1;
            }
            done
        }
    });
    let capacity: usize = steady.collect::<JoinSet<_>>().join_all().await.into_iter().sum();

    let held = locker.lock("held").expires(2 * SECOND).acquire().await.expect("the key is free");
    let calls = (0..capacity * 10).map(|call| kind(&locker, call.to_string()).wait(wait).run(async |_| ()));
    let results = calls.collect::<JoinSet<_>>().join_all().await;
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        assert!(error.is_retryable() && error.to_string().contains("overloaded"), "{error}");
    }
    held.release().await.expect("it survives the burst");
    assert!(locker.shutdown(Duration::ZERO).await.is_empty(), "a release was lost");
    (results.iter().filter(|result| result.is_ok()).count(), capacity)
}

#[tokio::test(start_paused = true)]
async fn a_burst_rejects_only_the_calls_beyond_capacity() {
    for (number, kind) in REQUEST_KINDS.into_iter().enumerate() {
        let mut without_wait = None;
        for wait in [Duration::ZERO, SECOND / 2, 15 * SECOND] {
            let (completed, capacity) = burst(kind, wait).await;
            let without_wait = *without_wait.get_or_insert(completed);
            let case = format!(
                "kind {number}, {wait:?}: {completed} of {capacity}, and {without_wait} without a wait"
            );
            assert!(completed * 10 >= capacity * 8 && completed >= without_wait, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_do_not_delay_the_release_of_a_held_lock() {
    for (number, kind) in REQUEST_KINDS.into_iter().enumerate() {
        let locker = slow_locker();
        let held = locker.lock("held").acquire().await.expect("the key is free");
        // The store keeps up with one release for each of these calls, but not with all their repetitions.
        for call in 0..60 {
            let acquire = kind(&locker, call.to_string()).acquire();
            assert!(timeout(ROUND_TRIP / 2, acquire).await.is_err());
            sleep(ROUND_TRIP).await;
        }
        let started = Instant::now();
        held.release().await.expect("it was held");
        assert!(started.elapsed() <= ROUND_TRIP * 10, "kind {number}: {:?}", started.elapsed());
    }
}

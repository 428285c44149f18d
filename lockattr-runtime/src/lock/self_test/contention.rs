//! The contended check. Unlike the others, it goes through the lockers, so that it covers batches, queues and
//! notifications.

use std::time::Duration;

use futures_util::future::join_all;

use super::CheckOutcome;
use crate::error::LockError;
use crate::held::Held;
use crate::lock::guard::Guard;
use crate::lock::locker::Locker;
use crate::rt::sync::Mutex;

pub(super) const NAME: &str = "contention";
pub(super) const DESCRIPTION: &str = "waiters and concurrent calls never share a key";

const KEYS: usize = 12;
const TASKS: usize = 16;
const DURATION: Duration = Duration::from_secs(1);
const MAX_CALLS_PER_TASK: usize = 50;
const TTL: Duration = Duration::from_secs(20);

struct Contention<'a> {
    lockers: [&'a Locker; 2],
    id: u64,
    last_holders: Mutex<[Option<Held>; KEYS]>,
    outcome: Mutex<CheckOutcome>,
}

pub(super) async fn check(lockers: [&Locker; 2]) -> CheckOutcome {
    let env = &lockers[0].inner.env;
    let check = &Contention {
        lockers,
        id: env.random(),
        last_holders: Mutex::default(),
        outcome: Mutex::new(CheckOutcome::Passed),
    };
    // A proxy may send a batch to the shard of its first key, and a lone request to the right one.
    let guards = join_all((0..KEYS).map(|key| check.acquire(0, key, Duration::ZERO))).await;
    let deadline = env.now() + DURATION;
    for key in (0..KEYS).rev().take_while(|_| env.now() < deadline) {
        check.release(check.acquire(1, key, Duration::ZERO).await).await;
    }
    join_all(guards.into_iter().map(|guard| check.release(guard))).await;

    let deadline = env.now() + DURATION;
    join_all((0..TASKS).map(|task| async move {
        for call in (0..MAX_CALLS_PER_TASK).take_while(|_| env.now() < deadline) {
            // Four tasks start on each key. The wait is short, because a faulty server also leaves keys locked.
            let guard = check.acquire(task % 2, (task / 4 + call) % KEYS, DURATION / 10).await;
            env.sleep_until(env.now() + Duration::from_millis(2)).await;
            check.release(guard).await;
        }
    }))
    .await;
    if check.last_holders.lock().iter().all(Option::is_none) {
        check.report_inconclusive("no key was granted".to_owned());
    }
    check.outcome.lock().clone()
}

impl Contention<'_> {
    async fn acquire(&self, locker: usize, key: usize, wait: Duration) -> Option<Guard> {
        let request = self.lockers[locker].lock(format!("lockattr-self-test:{:016x}:{key}", self.id));
        let guard = request
            .expires(TTL)
            .wait(wait)
            .acquire()
            .await
            .map_err(|error| self.report_error(&error))
            .ok()?;
        // A grant that arrived too late proves nothing.
        if guard.is_held() {
            let previous = self.last_holders.lock()[key].replace(guard.held());
            let violation = match previous {
                Some(previous) if previous.is_held() && guard.is_held() => "two callers held the same key",
                Some(previous) if previous.token() >= guard.token() => {
                    "a grant did not have a new fencing token"
                }
                _ => return Some(guard),
            };
            *self.outcome.lock() = CheckOutcome::Failed(violation.to_owned());
        }
        Some(guard)
    }

    async fn release(&self, guard: Option<Guard>) {
        if let Some(guard) = guard {
            guard.release().await.unwrap_or_else(|error| self.report_error(&error));
        }
    }

    fn report_error(&self, error: &LockError) {
        if !error.is_busy() {
            self.report_inconclusive(error.to_string());
        }
    }

    fn report_inconclusive(&self, reason: String) {
        if let outcome @ CheckOutcome::Passed = &mut *self.outcome.lock() {
            *outcome = CheckOutcome::NotRun(reason);
        }
    }
}

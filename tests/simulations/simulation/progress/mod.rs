//! Progress as a property of seeded workloads that mix modes, key sets, waits, cancellations and dead waiters: a free key
//! goes to a live waiter within a bound, and no waiter is overtaken without limit.

mod fleets;
mod nested;
mod on_demand;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::{Locker, Wait};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::fairness::SimDatabase;
use super::scenario::Scenario;
use super::seeds;
use crate::rng::Rng;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const RUN_DURATION: Duration = Duration::from_secs(3);
const LONG_WAIT: Duration = Duration::from_secs(30);
/// A writer that has given up blocks readers and permit holders for this long.
const WRITER_RESERVATION: Duration = Duration::from_millis(2_500);
const KEY_SETS: [&[&str]; 8] =
    [&["a"], &["a"], &["a"], &["b"], &["b"], &["a", "b"], &["b", "c"], &["a", "b", "c"]];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreKind {
    Waitlist,
    /// As on etcd, callers race until there is a backlog.
    OnDemand,
    /// As on Redis, it orders only exclusive calls with one key.
    Queue,
    Unordered,
}

impl StoreKind {
    fn database(self, seed: u64, rng: &mut Rng) -> SimDatabase {
        let wakeups = matches!(self, Self::Queue | Self::OnDemand) || rng.percent(50);
        SimDatabase::with_scenario(seed, |scenario| self.configure(scenario, wakeups))
    }

    fn configure(self, scenario: &mut Scenario, wakeups: bool) {
        scenario.wakeups = wakeups;
        scenario.queue = self == Self::Queue;
        scenario.waitlist = matches!(self, Self::Waitlist | Self::OnDemand);
        scenario.on_demand = self == Self::OnDemand;
    }
}

/// The kinds of call in a workload. Readers and permits conflict on one key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallMix {
    OneExclusiveKey,
    /// Any key set may be read.
    Readers,
    /// `a` may be read, and `b` has permits.
    ReadersAndPermits,
}

#[derive(Clone, Debug)]
struct Call {
    process: usize,
    keys: &'static [&'static str],
    is_shared: bool,
    wait: Duration,
    /// Times since the start of the run.
    started: Duration,
    /// When it acquired the lock or gave up.
    wait_ended: Duration,
    released: Option<Duration>,
}

impl Call {
    fn overlaps(&self, other: &Self) -> bool {
        self.keys.iter().any(|key| other.keys.contains(key))
    }

    fn is_single_exclusive(&self) -> bool {
        self.keys.len() == 1 && !self.is_shared
    }

    /// The longest time during its wait in which nobody held any of its keys. `calls` are in the order of their grants.
    fn longest_idle(&self, calls: &[Self]) -> Duration {
        let (mut free_since, mut longest) = (self.started, Duration::ZERO);
        for holder in calls.iter().filter(|other| other.overlaps(self) && other.wait_ended < self.wait_ended)
        {
            let Some(released) = holder.released else { continue };
            longest = longest.max(holder.wait_ended.saturating_sub(free_since));
            free_since = free_since.max(released);
        }
        longest.max(self.wait_ended.saturating_sub(free_since))
    }

    /// The conflicting calls that arrived later and were served first.
    fn overtakers<'a>(&'a self, calls: &'a [Self]) -> impl Iterator<Item = &'a Self> {
        let conflicts = |other: &&Self| other.overlaps(self) && !(other.is_shared && self.is_shared);
        let was_first = |other: &&Self| other.started > self.started && other.wait_ended < self.wait_ended;
        calls.iter().filter(|other| other.released.is_some()).filter(conflicts).filter(was_first)
    }
}

async fn run_caller(
    locker: Locker,
    process: usize,
    mix: CallMix,
    mut rng: Rng,
    log: Arc<Mutex<Vec<Call>>>,
    start: Instant,
) {
    while start.elapsed() < RUN_DURATION {
        let keys = if mix == CallMix::OneExclusiveKey { KEY_SETS[0] } else { rng.pick(&KEY_SETS) };
        let may_share = mix == CallMix::Readers || mix == CallMix::ReadersAndPermits && keys.len() == 1;
        let is_shared = may_share && rng.percent(30);
        let request = if is_shared && mix == CallMix::ReadersAndPermits && keys == ["b"] {
            locker.lock("b").permits(2)
        } else {
            locker.lock_many(keys.iter().copied()).read(is_shared)
        };
        let wait = rng.pick(&[MS * 50, MS * 500, LONG_WAIT, LONG_WAIT]);
        let cancel_after = if rng.percent(15) { rng.duration_up_to(MS * 100) } else { LONG_WAIT * 2 };
        let started = start.elapsed();
        let result = timeout(cancel_after, request.wait(wait).acquire()).await;
        let mut call =
            Call { process, keys, is_shared, wait, started, wait_ended: start.elapsed(), released: None };
        if let Ok(Ok(guard)) = result {
            sleep(rng.duration_up_to(MS * 20)).await;
            call.released = Some(start.elapsed());
            guard.release().await.unwrap();
        }
        log.lock().unwrap().push(call);
        sleep(rng.duration_up_to(MS * 5)).await;
    }
}

/// Returns the calls in the order of their results, the number of tasks, and the keys at which dead processes wait.
async fn run_workload(seed: u64, store: StoreKind) -> (Vec<Call>, usize, Vec<&'static str>) {
    let mut rng = Rng::new(seed);
    let mut database = store.database(seed, &mut rng);

    // A dead waiter in a granting queue is a crashed holder, which costs `expires`.
    let dead = if store == StoreKind::Queue { 0 } else { rng.below(3) };
    let guard = database.new_process().0.lock_many(["a", "b"]).acquire().await.unwrap();
    let mut blocked = Vec::new();
    for _ in 0..dead {
        let ((locker, network), keys) = (database.new_process(), rng.pick(&KEY_SETS));
        blocked.push(keys[0]);
        tokio::spawn(locker.lock_many(keys.iter().copied()).wait(Wait::Forever).acquire());
        sleep(MS * 300).await;
        network.set_partitioned(true);
    }

    let (processes, tasks) = (1 + rng.below(3), rng.pick(&[1, 3, 10]));
    let mix = if rng.percent(80) {
        rng.pick(&[CallMix::Readers, CallMix::ReadersAndPermits])
    } else {
        CallMix::OneExclusiveKey
    };

    let (log, start, mut running) = (Arc::default(), Instant::now(), JoinSet::new());
    for process in 0..processes {
        let (locker, _) = database.new_process();
        for _ in 0..tasks {
            running.spawn(run_caller(locker.clone(), process, mix, rng.split(), Arc::clone(&log), start));
        }
    }

    guard.release().await.unwrap();
    running.join_all().await;

    let mut calls = std::mem::take(&mut *log.lock().unwrap());
    calls.sort_by_key(|call| call.wait_ended);
    (calls, processes * tasks, blocked)
}

fn check_progress(store: StoreKind) {
    for seed in seeds(160) {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (calls, tasks, blocked) = runtime.block_on(run_workload(seed, store));
        assert!(calls.iter().any(|call| call.released.is_some()), "seed {seed}: nothing was granted");
        let is_mixed = !calls.iter().all(Call::is_single_exclusive);
        let has_sharers = calls.iter().any(|call| call.is_shared);
        for call in &calls {
            let idle = call.longest_idle(&calls);
            let bound = SECOND * 11 / 10 + if has_sharers { WRITER_RESERVATION } else { Duration::ZERO };
            assert!(idle <= bound, "seed {seed}: the keys were free for {idle:?} during {call:?}");

            // A call's last attempt, at its deadline, bypasses the queue.
            let in_turn =
                || call.overtakers(&calls).filter(|other| other.wait_ended < other.started + other.wait);
            let local =
                in_turn().filter(|other| other.process == call.process && other.keys.len() == 1).count();
            assert!(local == 0 || call.keys.len() > 1, "seed {seed}: {local} local calls overtook {call:?}");

            let is_ordered = store == StoreKind::Waitlist || store == StoreKind::Queue && !is_mixed;
            // While this call waits for a dead waiter's entry to expire, a process without an entry finds the key free.
            let is_blocked = call.keys.iter().any(|key| blocked.contains(key));
            let ordered_from = call.started + if is_blocked { SECOND } else { Duration::ZERO };
            let counts = |other: &&Call| {
                other.process == call.process || is_ordered && other.wait_ended > ordered_from
            };
            let passed = in_turn().filter(counts).count();
            let limit = 3 * tasks * call.keys.len() + 4;
            assert!(passed <= limit, "seed {seed}: {passed} calls of {tasks} tasks overtook {call:?}");
            assert!(
                !is_ordered || call.wait_ended < call.started + LONG_WAIT,
                "seed {seed}: {call:?} has starved"
            );
        }
    }
}

#[test]
fn calls_make_progress_with_a_waitlist() {
    check_progress(StoreKind::Waitlist);
}

#[test]
fn calls_make_progress_with_an_on_demand_waitlist() {
    check_progress(StoreKind::OnDemand);
}

#[test]
fn calls_make_progress_with_a_granting_queue() {
    check_progress(StoreKind::Queue);
}

#[test]
fn calls_make_progress_without_order_in_the_store() {
    check_progress(StoreKind::Unordered);
}

/// The simulated store replaces one notification in ten with `Wake::Missed`.
#[tokio::test(start_paused = true)]
async fn a_call_overtaken_in_the_local_queue_finds_its_grant_despite_a_missed_wakeup() {
    for seed in 0..100 {
        let mut database = SimDatabase::with_scenario(seed, |scenario| {
            (scenario.wakeups, scenario.queue, scenario.waitlist) = (true, true, false);
        });
        let (locker, _) = database.new_process();
        let mut calls = JoinSet::new();
        // When the first call ends, the store grants `b` to the third, and the second moves ahead of that one.
        for keys in [&["a", "b"][..], &["a", "b"], &["b"]] {
            let request = locker.lock_many(keys.iter().copied()).wait(Wait::Forever);
            calls.spawn(request.run(async |_| sleep(MS * 20).await));
            sleep(MS * if calls.len() == 1 { 0 } else { 5 }).await;
        }
        let results = timeout(SECOND * 3, calls.join_all()).await;
        assert!(results.is_ok_and(|results| results.iter().all(Result::is_ok)), "seed {seed}");
    }
}

//! Order, delays and request rates on a store with a waitlist, in simulated time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use lockattr::SimMachine;
use lockattr::{LockBuilder, Locker, Wait};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::network::Network;
use super::scenario::Scenario;
use super::world::World;
use crate::rng::Rng;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

pub(super) struct SimDatabase {
    world: Arc<World>,
    rng: Rng,
}

impl SimDatabase {
    fn new() -> Self {
        Self::with_scenario(1, |_| ())
    }

    pub(super) fn with_scenario(seed: u64, adjust: impl FnOnce(&mut Scenario)) -> Self {
        let mut rng = Rng::new(seed);
        let mut scenario = Scenario {
            max_delay: MS,
            wakeups: false,
            waitlist: true,
            on_demand: false,
            ..Scenario::random(&mut rng)
        };
        adjust(&mut scenario);
        Self { world: World::new(&scenario, &mut rng, false), rng }
    }

    pub(super) fn new_process(&mut self) -> (Locker, Network) {
        let World { oracle, history, scenario, .. } = &*self.world;
        let network =
            Network::new(Arc::clone(oracle), Arc::clone(history), scenario.clone(), self.rng.split());
        network.heal();
        let machine = SimMachine::new(self.rng.below(usize::MAX) as u64);
        (Locker::simulated(network.clone(), &machine), network)
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.world.clock.elapsed()
    }

    pub(super) fn request_count(&self) -> u64 {
        self.world.oracle.request_count()
    }

    /// A lock request from a new process.
    fn lock_from_new_process(&mut self, key: &str) -> LockBuilder {
        self.new_process().0.lock(key).expires(HOUR)
    }

    /// Keeps `key` contended. Returns the largest number of critical sections that began while one call waited.
    fn contend(
        &mut self,
        key: &'static str,
        processes: u64,
        tasks: u64,
        section: Duration,
    ) -> Arc<AtomicU64> {
        self.contend_with(move |locker| locker.lock(key), processes, tasks, section).0
    }

    /// Like `contend`, but also returns the total number of critical sections.
    fn contend_with(
        &mut self,
        request: impl Fn(&Locker) -> LockBuilder + Copy + Send + 'static,
        processes: u64,
        tasks: u64,
        section: Duration,
    ) -> (Arc<AtomicU64>, Arc<AtomicU64>) {
        let [begun, max]: [Arc<AtomicU64>; 2] = Default::default();
        for _ in 0..processes {
            let (locker, _) = self.new_process();
            for _ in 0..tasks {
                let (locker, begun, max) = (locker.clone(), Arc::clone(&begun), Arc::clone(&max));
                tokio::spawn(async move {
                    loop {
                        let before = begun.load(Relaxed);
                        let guard = request(&locker).wait(SECOND * 5).acquire().await;
                        max.fetch_max(begun.fetch_add(1, Relaxed) - before, Relaxed);
                        sleep(section).await;
                        guard.unwrap().release().await.unwrap();
                    }
                });
            }
        }
        (max, begun)
    }
}

/// Waits for the lock in a new task, which returns the time at which it was acquired.
fn spawn_waiter(request: LockBuilder) -> JoinHandle<Instant> {
    tokio::spawn(async { request.wait(SECOND * 200).acquire().await.map(|_| Instant::now()).unwrap() })
}

#[tokio::test(start_paused = true)]
async fn a_caller_waits_for_about_one_critical_section_per_other_caller() {
    for (processes, tasks, section) in [(8, 1, MS * 5), (8, 4, MS * 50), (2, 1, SECOND)] {
        let max = SimDatabase::new().contend("k", processes, tasks, section);
        sleep(SECOND * 6).await;
        let (max, callers) = (max.load(Relaxed), processes * tasks);
        assert!((callers / 2..=callers + 2).contains(&max), "{max} sections with {callers} callers");
    }
}

#[tokio::test(start_paused = true)]
async fn a_semaphore_serves_every_caller_and_stays_busy() {
    for (processes, tasks, permits, millis) in [(2, 6, 3, 200), (2, 3, 3, 200), (8, 1, 2, 50), (3, 4, 8, 300)]
    {
        let request = move |locker: &Locker| locker.lock("k").permits(permits);
        let (max, begun) = SimDatabase::new().contend_with(request, processes, tasks, MS * millis);
        sleep(SECOND * 4).await;
        let (max, begun, callers) = (max.load(Relaxed), begun.load(Relaxed), processes * tasks);
        assert!(max <= callers * 3, "{max} sections with {callers} callers");
        let capacity = u64::from(4_000 * permits / millis);
        assert!(begun > capacity * 3 / 4, "{begun} sections of {capacity}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_waiter_delays_the_next_by_under_a_second() {
    for hold in [SECOND, SECOND * 70, SECOND * 70 + MS * 200, SECOND * 70 + MS * 400] {
        let mut database = SimDatabase::new();
        let guard = database.lock_from_new_process("k").acquire().await.unwrap();
        let (dead, network) = database.new_process();
        tokio::spawn(dead.lock("k").wait(Wait::Forever).acquire());
        sleep(MS * 100).await;
        let second = spawn_waiter(database.lock_from_new_process("k"));
        sleep(MS * 100).await;
        let third = spawn_waiter(database.lock_from_new_process("k"));
        sleep(hold).await;
        network.set_partitioned(true);
        guard.release().await.unwrap();
        let (released, second) = (Instant::now(), second.await.unwrap());
        assert!(second - released < SECOND, "{:?} after {hold:?}", second - released);
        assert!(second < third.await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_waiter_does_not_keep_a_permit_unused() {
    let mut database = SimDatabase::new();
    let guard = database.lock_from_new_process("k").acquire().await.unwrap();
    let (dead, network) = database.new_process();
    tokio::spawn(dead.lock("k").permits(2).wait(Wait::Forever).acquire());
    sleep(MS * 100).await;
    network.set_partitioned(true);
    let (_, begun) = database.contend_with(|locker| locker.lock("k").permits(2), 4, 1, MS * 50);
    guard.release().await.unwrap();
    sleep(SECOND).await;
    let before = begun.load(Relaxed);
    sleep(SECOND).await;
    let sections = begun.load(Relaxed) - before;
    assert!(sections > 25, "{sections} sections, and one permit allows 20");
}

#[tokio::test(start_paused = true)]
async fn past_contention_does_not_serialize_a_semaphore() {
    let (locker, _) = SimDatabase::new().new_process();
    let request = |permits| locker.lock("k").permits(permits).wait(SECOND * 5).acquire();
    let mut guards = Vec::new();
    for _ in 0..20 {
        guards.push(request(20).await.unwrap());
    }
    let waiter = tokio::spawn(request(20));
    sleep(MS * 100).await;
    assert!(matches!(
        locker.lock("k").read(true).wait(SECOND * 5).acquire().await,
        Err(lockattr::LockError::InvalidOptions { .. })
    ));
    drop(guards);
    drop(waiter.await.unwrap().unwrap());
    sleep(MS * 100).await;

    let started = Instant::now();
    let calls: tokio::task::JoinSet<_> = (0..20).map(|_| request(20)).collect();
    assert!(calls.join_all().await.iter().all(Result::is_ok));
    assert!(started.elapsed() < MS * 20, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_standby_sends_at_most_two_requests_a_second_and_is_served_first() {
    for behind_reader in [false, true] {
        let mut database = SimDatabase::new();
        let guard = database.lock_from_new_process("k").read(behind_reader).acquire().await.unwrap();
        let standby = spawn_waiter(database.lock_from_new_process("k"));
        sleep(SECOND * 60).await;
        let before = database.world.oracle.request_count();
        sleep(SECOND * 60).await;
        let requests = database.world.oracle.request_count() - before;
        assert!(requests <= 120, "{requests} requests in a minute");
        let newcomer = spawn_waiter(database.lock_from_new_process("k"));
        sleep(SECOND * 5).await;
        guard.release().await.unwrap();
        // Behind readers, the standby spends its requests on blocking new readers, and may be overtaken.
        assert!(standby.await.unwrap() < newcomer.await.unwrap() || behind_reader);
    }
}

#[tokio::test(start_paused = true)]
async fn new_waiters_poll_slowly_only_behind_a_hold_of_over_a_minute() {
    for (age, max_requests, max_handover) in [(61, 100, MS * 600), (50, u64::MAX, MS * 50)] {
        let mut database = SimDatabase::new();
        let guard = database.lock_from_new_process("k").acquire().await.unwrap();
        sleep(SECOND * age).await;
        let before = database.request_count();
        let waiters: Vec<_> = (0..5).map(|_| spawn_waiter(database.lock_from_new_process("k"))).collect();
        sleep(SECOND * 4).await;
        let requests = database.request_count() - before;
        assert!(requests <= max_requests, "{requests} requests after {age} s");
        guard.release().await.unwrap();
        let released = Instant::now();
        let mut first = released + HOUR;
        for waiter in waiters {
            first = first.min(waiter.await.unwrap());
        }
        assert!(first - released <= max_handover, "{:?} after {age} s", first - released);
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_that_loses_a_race_does_not_back_off() {
    let mut races = 0;
    for seed in 0..10 {
        let mut database = SimDatabase::with_scenario(seed, |scenario| scenario.queue = false);
        let guard = database.lock_from_new_process("k").acquire().await.unwrap();
        let standby = spawn_waiter(database.lock_from_new_process("k"));
        sleep(SECOND * 70).await;
        guard.release().await.unwrap();
        // Between the standby's read of the waitlist and its attempt.
        let before = database.world.oracle.request_count();
        while database.world.oracle.request_count() == before {
            sleep(MS).await;
        }
        let Ok(guard) = database.lock_from_new_process("k").acquire().await else { continue };
        races += 1;
        sleep(MS * 10).await;
        guard.release().await.unwrap();
        let released = Instant::now();
        let idle = standby.await.unwrap().saturating_duration_since(released);
        assert!(idle < SECOND, "seed {seed}: {idle:?}");
    }
    assert!(races > 0);
}

#[tokio::test(start_paused = true)]
async fn several_keys_readers_and_permits_are_not_starved() {
    let mut database = SimDatabase::new();
    database.contend("a", 4, 2, MS * 50);
    database.contend("b", 4, 2, MS * 37);
    let (locker, _) = database.new_process();
    for _ in 0..3 {
        for request in
            [locker.lock_many(["a", "b"]), locker.lock("a").read(true), locker.lock("b").permits(2)]
        {
            sleep(MS * 300).await;
            drop(request.wait(SECOND).acquire().await.unwrap());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn uncontended_calls_check_for_waiters_rarely_and_only_on_a_repeated_key() {
    for (keys, max) in [(200, 400), (1, 415)] {
        let mut database = SimDatabase::new();
        let (locker, _) = database.new_process();
        for n in 0..200 {
            let guard = locker.lock(format!("k{}", n % keys)).wait(SECOND).acquire().await.unwrap();
            guard.release().await.unwrap();
        }
        let requests = database.world.oracle.request_count();
        assert!(requests <= max, "{requests} requests for {keys} keys");
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_removes_its_waitlist_entries() {
    let mut database = SimDatabase::new();
    let guard = database.lock_from_new_process("k").acquire().await.unwrap();
    let (exiting, network) = database.new_process();
    tokio::spawn(exiting.lock("k").wait(Wait::Forever).acquire());
    sleep(MS * 100).await;
    let next = spawn_waiter(database.lock_from_new_process("k"));
    exiting.shutdown(SECOND).await;
    network.set_partitioned(true);
    sleep(MS * 100).await;
    guard.release().await.unwrap();
    let released = Instant::now();
    assert!(next.await.unwrap() - released < MS * 100);
}

#[tokio::test(start_paused = true)]
async fn a_dead_waiter_costs_one_grace_period_however_short_the_waits_behind_it() {
    for wait in [MS * 20, MS * 500, SECOND * 5] {
        let mut database = SimDatabase::new();
        let (locker, _) = database.new_process();
        let guard = locker.lock("k").acquire().await.unwrap();
        let (dead, network) = database.new_process();
        tokio::spawn(dead.lock("k").wait(Wait::Forever).acquire());
        sleep(MS * 100).await;
        network.set_partitioned(true);
        guard.release().await.unwrap();
        let mut delay = Duration::ZERO;
        for _ in 0..100 {
            let started = Instant::now();
            let guard = locker.lock("k").wait(wait).acquire().await.unwrap();
            delay += started.elapsed().saturating_sub(MS * 10);
            guard.release().await.unwrap();
            sleep(MS * 100).await;
        }
        assert!(delay < SECOND, "{delay:?} in all, with waits of {wait:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn callers_outside_the_waitlist_do_not_hide_a_dead_waiter() {
    let mut database = SimDatabase::new();
    let (busy, _) = database.new_process();
    let guard = busy.lock("k").acquire().await.unwrap();
    let (dead, network) = database.new_process();
    tokio::spawn(dead.lock("k").wait(Wait::Forever).acquire());
    sleep(MS * 100).await;
    network.set_partitioned(true);
    let next = spawn_waiter(database.lock_from_new_process("k"));
    sleep(MS * 100).await;
    let released = Instant::now();
    tokio::spawn(async move {
        guard.release().await.unwrap();
        loop {
            busy.lock("k").run(async |_| sleep(MS * 10).await).await.ok();
        }
    });
    let waited = next.await.unwrap() - released;
    assert!(waited < SECOND * 2, "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn requests_per_grant_do_not_grow_with_the_waiters_of_a_process() {
    type Request = fn(&Locker, usize) -> LockBuilder;
    let requests: [(&str, Request); 6] = [
        ("from one account", |locker, n| locker.lock_many(["hot".to_owned(), format!("to{n}")])),
        ("to one account", |locker, n| locker.lock_many([format!("from{n}"), "hot".to_owned()])),
        ("one pair", |locker, _| locker.lock_many(["a", "b"])),
        ("permits", |locker, _| locker.lock("k").permits(3)),
        ("readers and writers", |locker, n| locker.lock("k").read(n % 3 > 0)),
        ("once_per", |locker, _| locker.lock("k").once_per(MS * 20)),
    ];
    for ((name, request), calls) in requests.into_iter().flat_map(|request| [(request, 60), (request, 600)]) {
        let mut database = SimDatabase::new();
        let (locker, _) = database.new_process();
        let call = |n| request(&locker, n).wait(SECOND * 60).run(async |_| sleep(MS * 2).await);
        let all: tokio::task::JoinSet<_> = (0..calls).map(call).collect();
        assert!(all.join_all().await.iter().all(Result::is_ok), "{name}");
        let requests = database.world.oracle.request_count();
        assert!(requests <= 7 * calls as u64, "{name}: {requests} requests for {calls} calls");
    }
}

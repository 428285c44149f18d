//! Calls for several keys compete with tasks that nest the same keys in one order, which need not be byte order. Such a
//! program cannot deadlock, so some task is nearly always working, and the calls for several keys are served.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::store::{Fault, FaultStore, MemoryStore, Verb};
use lockattr::{LockBuilder, LockError, Locker, SimMachine, Wait};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{LONG_WAIT, MS, SECOND, StoreKind, WRITER_RESERVATION};
use crate::rng::Rng;
use crate::simulation::history::INITIAL_RESERVATION;
use crate::simulation::{env_number, seeds};

/// How long a writer of several keys may block readers and permit holders of one while it waits for another.
const SHARER_RESERVATION: Duration = Duration::from_secs(10).saturating_add(WRITER_RESERVATION);

/// 24, 30: several writers in a row keep nested readers out. 65, 244: a nested call waits in its window queue.
/// 188: last attempts keep overtaking the first waiter. 374: cycles among three keys must not prolong a reservation.
/// 3507, 3605: nor must another reservation. 3864: a displaced front misses its queue grant.
/// 1899: a new route must not inherit an expired reservation.
const REGRESSION_SEEDS: [u64; 10] = [24, 30, 65, 188, 244, 374, 1899, 3507, 3605, 3864];

/// How the outer lock is held while the inner one is requested. The locker can only detect nesting in a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Nesting {
    Body,
    Guard,
    Task,
}

/// How the calls for one key request it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Exclusive,
    Read,
    Permits,
    OncePer,
    ShortWait,
}

#[derive(Debug)]
struct Workload {
    /// From the outermost to the innermost.
    keys: Vec<(&'static str, RequestKind)>,
    nesting: Nesting,
    processes: usize,
    /// Multiplies the number of tasks.
    task_multiplier: u32,
    /// The longest piece of work.
    max_work: Duration,
}

struct Run {
    workload: Workload,
    activity: Mutex<Activity>,
}

struct Activity {
    working: usize,
    idle_since: Instant,
    longest_stall: Duration,
}

impl Workload {
    fn random(rng: &mut Rng) -> Self {
        use RequestKind::{Exclusive, OncePer, Permits, Read, ShortWait};
        let kinds: &[_] = rng.pick(&[
            &[Exclusive][..],
            &[Exclusive],
            &[Read],
            &[Exclusive, Read, Permits],
            &[Exclusive, OncePer, ShortWait],
        ]);
        let mut keys = Vec::new();
        for key in ["a", "b", "c"].into_iter().take(rng.pick(&[2, 2, 3])) {
            keys.insert(rng.below(keys.len() + 1), (key, rng.pick(kinds)));
        }
        let (crowd, work) = rng.pick(&[(1_u32, MS * 20), (1, MS * 20), (10, MS * 20), (1, SECOND)]);
        // The outermost hold includes waiting for all other tasks at each inner level.
        let crowd = if keys.len() > 2 { crowd.min(2) } else { crowd };
        let nesting = rng.pick(&[Nesting::Body, Nesting::Guard, Nesting::Task]);
        Self { keys, nesting, processes: rng.pick(&[1, 1, 2, 3]), task_multiplier: crowd, max_work: work }
    }

    fn request(&self, locker: &Locker, level: usize) -> LockBuilder {
        let (key, kind) = self.keys[level];
        let request = locker.lock(key).wait(Wait::Forever);
        match kind {
            RequestKind::Exclusive => request,
            RequestKind::Read => request.read(true),
            RequestKind::Permits => request.permits(2),
            RequestKind::OncePer => request.once_per(MS * 5),
            RequestKind::ShortWait => request.wait(self.max_work * 5),
        }
    }

    /// The longest time for which all tasks may be idle at once.
    fn allowed_stall(&self) -> Duration {
        let has = |kind| self.keys.iter().any(|(_, other)| *other == kind);
        // A reservation may grow to twice the wait for an outer key, whose holders each queue for an inner one.
        let reservation = SECOND * 2 + self.max_work * self.task_multiplier * (4 << self.keys.len());
        if has(RequestKind::Read) || has(RequestKind::Permits) {
            reservation + SHARER_RESERVATION
        } else if self.processes == 1 && self.nesting == Nesting::Body && self.keys.len() == 2 {
            INITIAL_RESERVATION / 2
        } else {
            reservation
        }
    }
}

impl Run {
    async fn work(&self, rng: &mut Rng) {
        self.update_working(|working| working + 1);
        sleep(self.workload.max_work / 2 + rng.duration_up_to(self.workload.max_work / 2)).await;
        self.update_working(|working| working - 1);
    }

    /// Changes the number of working tasks, and returns the longest stall so far.
    fn update_working(&self, change: impl FnOnce(usize) -> usize) -> Duration {
        let mut activity = self.activity.lock().unwrap();
        if activity.working == 0 {
            activity.longest_stall = activity.longest_stall.max(activity.idle_since.elapsed());
        }
        (activity.working, activity.idle_since) = (change(activity.working), Instant::now());
        activity.longest_stall
    }
}

fn allow_busy(result: Result<(), LockError>) {
    if let Err(error) = result {
        assert!(error.is_busy(), "{error:?}");
    }
}

async fn lock_one(run: Arc<Run>, locker: Locker, level: usize, mut rng: Rng) {
    allow_busy(run.workload.request(&locker, level).run(async |_| run.work(&mut rng).await).await);
}

async fn lock_nested(run: Arc<Run>, locker: Locker, level: usize, mut rng: Rng) {
    let Workload { keys, nesting, .. } = &run.workload;
    let inner_level = level + 1 + rng.below(keys.len() - level - 1);
    let inner = lock_one(Arc::clone(&run), locker.clone(), inner_level, rng.split());
    let section = async {
        run.work(&mut rng).await;
        if *nesting == Nesting::Task {
            // Unlike a bare handle, it aborts the task at the end of the run.
            JoinSet::from_iter([inner]).join_all().await;
        } else {
            inner.await;
        }
        run.work(&mut rng).await;
    };
    let outer = run.workload.request(&locker, level);
    allow_busy(if *nesting == Nesting::Guard {
        async {
            let guard = outer.acquire().await?;
            section.await;
            guard.release().await
        }
        .await
    } else {
        Box::pin(outer.run(async |_| section.await)).await
    });
}

/// Returns the longest stall, and whether all calls for several keys were served.
async fn run_workload(
    run: Arc<Run>,
    lockers: Vec<Locker>,
    max_wait: Duration,
    mut rng: Rng,
) -> (Duration, bool) {
    let Workload { keys, task_multiplier: crowd, .. } = &run.workload;
    let (mut contenders, mut calls) = (JoinSet::new(), JoinSet::new());

    for _ in 0..*crowd {
        let singles = (0..keys.len()).map(|level| (level, false));
        let nested = (0..keys.len() - 1).map(|level| (level, true));
        for (level, nests) in singles.chain(nested).flat_map(|role| [role; 2]) {
            let (run, locker) = (Arc::clone(&run), lockers[rng.below(lockers.len())].clone());
            let mut rng = rng.split();
            contenders.spawn(async move {
                loop {
                    let (run, locker) = (Arc::clone(&run), locker.clone());
                    if nests {
                        Box::pin(lock_nested(run, locker, level, rng.split())).await;
                    } else {
                        lock_one(run, locker, level, rng.split()).await;
                    }
                }
            });
        }

        let request = lockers[rng.below(lockers.len())].lock_many(keys.iter().map(|(key, _)| key));
        let request = request.wait(max_wait);
        let (run, mut rng) = (Arc::clone(&run), rng.split());
        calls.spawn(async move {
            for _ in 0..2 {
                sleep(rng.duration_up_to(run.workload.max_work * 10)).await;
                request.clone().run(async |_| run.work(&mut rng).await).await?;
            }
            Ok::<_, LockError>(())
        });
    }

    let is_served = calls.join_all().await.iter().all(Result::is_ok);
    assert!(contenders.try_join_next().is_none(), "a task has panicked");
    (run.update_working(|working| working), is_served)
}

fn check_progress(store: StoreKind) {
    let mut failures = Vec::new();
    let all = seeds(50).chain(REGRESSION_SEEDS).collect();
    for seed in env_number("LOCKATTR_SIM_SEED").map_or(all, |seed| vec![seed]) {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let _context = runtime.enter();

        let mut rng = Rng::new(seed);
        let (mut database, workload) = (store.database(seed, &mut rng), Workload::random(&mut rng));
        let is_ordered = store == StoreKind::Waitlist || workload.processes == 1;
        let round = workload.max_work * workload.task_multiplier;
        let max_wait = if is_ordered {
            LONG_WAIT * 2 + round * (50 << workload.keys.len())
        } else {
            SECOND * 6 + round * 20
        };

        let lockers = (0..workload.processes).map(|_| database.new_process().0).collect();
        let activity = Activity { working: 0, idle_since: Instant::now(), longest_stall: Duration::ZERO };
        let run = Arc::new(Run { workload, activity: Mutex::new(activity) });
        let (stall, is_served) = runtime.block_on(run_workload(Arc::clone(&run), lockers, max_wait, rng));

        let workload = &run.workload;
        if stall > workload.allowed_stall() {
            failures.push(format!("seed {seed}: no work for {stall:?} in {workload:?}"));
        }
        if is_ordered && !is_served {
            failures.push(format!("seed {seed}: a call for all keys has starved in {workload:?}"));
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn reservations_form_no_cycle_with_a_waitlist() {
    check_progress(StoreKind::Waitlist);
}

#[test]
fn reservations_form_no_cycle_with_a_granting_queue() {
    check_progress(StoreKind::Queue);
}

#[test]
fn reservations_form_no_cycle_without_order_in_the_store() {
    check_progress(StoreKind::Unordered);
}

/// The writer blocks new readers of `a` through the store's record, which no local queue shows.
#[tokio::test(start_paused = true)]
async fn a_writer_of_two_keys_lets_the_reader_that_it_waits_for_read_the_other() {
    for seed in 0..10 {
        let mut database = StoreKind::Unordered.database(seed, &mut Rng::new(seed));
        let ((reader, _), (writer, _)) = (database.new_process(), database.new_process());
        let read = |key| reader.lock(key).read(true).wait(WRITER_RESERVATION + SECOND * 2).acquire();
        read("a").await.unwrap().release().await.unwrap();
        let outer = read("b").await.unwrap();
        let both = tokio::spawn(writer.lock_many(["a", "b"]).wait(LONG_WAIT).acquire());
        sleep(MS * 100).await;
        drop((read("a").await.unwrap(), outer));
        drop(both.await.unwrap().unwrap());
    }
}

/// After a lost response, the writer has to keep its owner.
#[tokio::test(start_paused = true)]
async fn a_lost_response_does_not_make_a_two_key_writer_block_a_nested_reader_forever() {
    let machine = SimMachine::new(1);
    let (clock, start) = (machine.clone(), Instant::now());
    let store = MemoryStore::with_clock(move || (clock.now(), SECOND * 1_700_000_000 + start.elapsed()));
    let faulty = FaultStore::new(store.clone());
    faulty.faults().once(Verb::Acquire, Fault::LoseAnswer);
    let (reader, writer) = (Locker::simulated(store, &machine), Locker::simulated(faulty, &machine));
    let read = |key| reader.lock(key).read(true).wait(WRITER_RESERVATION + SECOND * 2).acquire();
    read("a").await.unwrap().release().await.unwrap();
    let outer = read("b").await.unwrap();
    let both = tokio::spawn(writer.lock_many(["a", "b"]).wait(Wait::Forever).acquire());
    sleep(SECOND).await;
    drop((read("a").await.unwrap(), outer));
    drop(both.await.unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_call_for_two_keys_is_served_between_long_holds_that_never_end_together() {
    let cases = [(false, false), (false, true), (true, false), (true, true)];
    for (hold, (is_read, is_remote)) in
        [8, 40].into_iter().flat_map(|secs| cases.map(|case| (SECOND * secs, case)))
    {
        let mut database = StoreKind::Waitlist.database(1, &mut Rng::new(1));
        let (locker, mut holders) = (database.new_process().0, JoinSet::new());
        for key in ["a", "b", "a", "b"] {
            let locker = if is_remote { database.new_process().0 } else { locker.clone() };
            holders.spawn(async move {
                let request = locker.lock(key).read(is_read).wait(Wait::Forever);
                while request.clone().run(async |_| sleep(hold).await).await.is_ok() {}
            });
            sleep(hold / 4).await;
        }
        let both = locker.lock_many(["a", "b"]).wait(hold * 12).acquire().await;
        assert!(both.is_ok(), "{hold:?}, readers: {is_read}, other processes: {is_remote}: {both:?}");
        assert!(holders.try_join_next().is_none(), "a holder has failed");
    }
}

//! `on_schedule`, on paused time. Most jobs here have just been due, and run at startup.

mod defaults;
mod history;
mod limits;
mod manual;
#[cfg(feature = "metrics-0-24")]
mod metric_values;
mod missed;
mod outages;
mod outcomes;
mod pauses;
mod recovery;
mod stopping;
mod times;

use std::cell::Cell;
use std::future::pending;
use std::io;
use std::sync::atomic::AtomicBool;
use std::time::SystemTime;

use futures_util::FutureExt as _;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::log::Log;
use super::*;
use crate::lease::{LastRun, Lease, Owner, RunOutcome};
use crate::store::{AcquireRequest, Fault, FaultStore, StoreExt as _, Verb};
use crate::{LockBuilder, OnCancel, Schedule, ScheduledRun, SimMachine};

const HOUR: Duration = Duration::from_secs(3_600);
/// Only a guard against hangs.
const TIMEOUT: Duration = Duration::from_secs(60);
const GAVE_UP: &str = "giving up on this time";
const RETRYING: &str = "failed, retrying";
const STILL_GOING: &str = "is still going";
const UNFINISHED: &str = "shutting down before";

/// When each fixture starts: just after 02:30 on a Monday.
fn start() -> Timestamp {
    "2027-01-11T02:30:00.001Z".parse().expect("it is valid")
}

fn since_epoch(time: Timestamp) -> Duration {
    time.duration_since(Timestamp::UNIX_EPOCH).unsigned_abs()
}

fn parse(schedule: &str) -> Schedule {
    Schedule::with_time_zone(schedule, "UTC").expect("it is valid")
}

/// A daily schedule with this time.
fn daily_at(time: Timestamp) -> Schedule {
    let time = TimeZone::UTC.to_datetime(time);
    let expression = format!("{} {} {} * * *", time.second(), time.minute(), time.hour());
    Schedule::with_time_zone(&expression, "UTC").expect("it is valid")
}

fn due_now() -> Schedule {
    daily_at(start())
}

/// A store in which the tests' keys were last used `age` ago.
fn store_with_runs(age: Duration) -> MemoryStore {
    let is_past = Arc::new(AtomicBool::new(true));
    let clock = Arc::clone(&is_past);
    let server = SimMachine::at_date(0, since_epoch(start()));
    let store = MemoryStore::with_clock(move || {
        let back = if clock.load(Ordering::SeqCst) { age } else { Duration::ZERO };
        (server.now(), server.wall().saturating_sub(back))
    });
    for key in ["k", "job", "tenant:7", "error", "panic", "hang", "dropped"] {
        let lease = Lease::new(key, Owner::random().into_reporting(), HOUR);
        let lease = Lease { once_per: Some(SECOND), is_success: true, ..lease };
        let run = async {
            store.acquire_one(&lease).await?;
            store.release_one(&lease, None).await
        };
        assert!(matches!(run.now_or_never(), Some(Ok(_))));
    }
    is_past.store(false, Ordering::SeqCst);
    store
}

struct Fixture {
    locker: Locker,
    machine: SimMachine,
    store: FaultStore<MemoryStore>,
    log: Log,
    runs: Arc<AtomicU32>,
    _subscriber: tracing::subscriber::DefaultGuard,
}

type Job = JoinHandle<Result<(), LockError>>;

impl Fixture {
    fn new() -> Self {
        let log = Log::default();
        let store = FaultStore::new(store_with_runs(48 * HOUR));
        let subscriber = tracing::subscriber::set_default(log.clone());
        let machine = SimMachine::at_date(1, since_epoch(start()));
        let locker =
            Locker::simulated(store.clone(), &machine).retention(7 * 24 * HOUR).expect("it is valid");
        Self { locker, machine, store, log, runs: Arc::default(), _subscriber: subscriber }
    }

    /// The locker of another process.
    fn other(&self) -> Locker {
        self.other_on(self.store.clone())
    }

    fn other_on(&self, store: impl crate::store::Store) -> Locker {
        let machine = SimMachine::at_date(self.machine.chance(), self.machine.wall());
        Locker::simulated(store, &machine).retention(7 * 24 * HOUR).expect("it is valid")
    }

    /// Spawns a job in another process, whose runs take `length` and succeed.
    fn spawn_lasting(
        &self,
        length: Duration,
        schedule: &Schedule,
        request: impl Fn(Locker) -> LockBuilder,
    ) -> Job {
        self.spawn(request(self.other()), schedule.clone(), move |_| async move {
            sleep(length).await;
            Ok(())
        })
    }

    async fn last_run(&self, key: &str) -> LastRun {
        let record = self.other().inspect(key).await.expect("it responds");
        record.and_then(|record| record.last_run).expect("a run is recorded")
    }

    fn calls(&self, verb: Verb) -> u64 {
        self.store.faults().calls(verb).try_into().expect("it fits")
    }

    #[track_caller]
    fn assert_silent(&self) {
        let text = self.log.text();
        let loud: Vec<_> =
            text.lines().filter(|line| line.contains("event WARN") || line.contains("event ERROR")).collect();
        assert!(loud.is_empty(), "{loud:#?}");
    }

    /// Spawns a job whose `body` gets the number of earlier runs.
    fn spawn<F>(
        &self,
        request: LockBuilder,
        schedule: Schedule,
        body: impl Fn(u32) -> F + Clone + Send + 'static,
    ) -> Job
    where
        F: Future<Output = Result<(), &'static str>> + Send,
    {
        let runs = Arc::clone(&self.runs);
        tokio::spawn(request.on_schedule(schedule, move |_| body(runs.fetch_add(1, Ordering::SeqCst))))
    }

    fn runs(&self) -> u32 {
        self.runs.load(Ordering::SeqCst)
    }

    fn count(&self, message: &str) -> usize {
        self.log
            .text()
            .lines()
            .filter(|line| line.contains("scheduled_time=") && line.contains(message))
            .count()
    }

    async fn until(&self, is_reached: impl Fn(&Self) -> bool) {
        let reached = async {
            while !is_reached(self) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        assert!(timeout(TIMEOUT, reached).await.is_ok(), "{}", self.log.text());
    }

    async fn shut_down(&self, job: Job) {
        assert!(!job.is_finished(), "{}", self.log.text());
        self.locker.shutdown(TIMEOUT).await;
        timeout(TIMEOUT, job)
            .await
            .expect("it returns")
            .expect("no panic")
            .expect("a shutdown is no failure");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_start_runs_once_with_the_scheduled_time_and_a_skip_is_silent() {
    let time = Timestamp::from_second(start().as_second() - 1_800).expect("it is valid");
    let fixture = Fixture::new();
    let other = fixture.other();

    let jobs = [fixture.locker.lock("k").wait(Wait::Forever), other.lock("k")].map(|request| {
        let runs = Arc::clone(&fixture.runs);
        // The body is not `Sync`, and its future borrows from it.
        let calls = Cell::new(0);
        tokio::spawn(request.rerun_failed(true).on_schedule(
            daily_at(time),
            async move |run: ScheduledRun| {
                calls.set(calls.get() + 1);
                assert_eq!((calls.get(), Some(run.time())), (1, SystemTime::try_from(time).ok()));
                run.check()?;
                let runs = &runs;
                tokio::task::yield_now().await;
                runs.fetch_add(1, Ordering::SeqCst);
                Ok::<_, LockError>(())
            },
        ))
    });

    sleep(TIMEOUT).await;
    let [job, other_job] = jobs;
    fixture.shut_down(job).await;
    other_job.abort();

    assert_eq!((fixture.runs(), fixture.count("")), (1, 0), "{}", fixture.log.text());
}

#[tokio::test(start_paused = true)]
async fn a_first_deployment_or_a_moved_schedule_repeats_nothing() {
    for key in ["new", "k"] {
        let fixture = Fixture::new();
        let request = fixture.other_on(store_with_runs(3 * HOUR)).lock(key);
        let job = fixture.spawn(request, due_now(), async |_| Ok(()));
        fixture.until(|it| it.count("starts with the next") == 1).await;
        job.abort();
        assert_eq!(fixture.runs(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_start_after_the_allowance_or_without_one_runs_nothing() {
    for (delay, wait) in [(2 * HOUR, HOUR), (Duration::ZERO, Duration::ZERO)] {
        let fixture = Fixture::new();
        let request = fixture.locker.lock("k").wait(wait);
        let job = fixture.spawn(request, daily_at(start() - delay), async |_| Ok(()));
        sleep(TIMEOUT).await;
        fixture.shut_down(job).await;
        assert_eq!((fixture.store.faults().calls(Verb::Acquire), fixture.count("")), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_a_panic_and_max_hold_each_use_one_of_three_runs() {
    let fixture = Fixture::new();
    // Failed acquisitions use none, and are logged once.
    fixture.store.faults().times(Verb::Acquire, 3, Fault::Refuse);
    let request = fixture.locker.lock("k").rerun_failed(true).wait(20 * SECOND).max_hold(SECOND);
    let job = fixture.spawn(request, due_now(), async |earlier| match earlier {
        0 => Err("the mail server is away"),
        1 => std::panic::resume_unwind(Box::new("a bad row")),
        _ => pending().await,
    });
    fixture.until(|it| it.count(GAVE_UP) == 1).await;
    fixture.shut_down(job).await;
    let counts = [RETRYING, "the mail server is away", "panicked: a bad row", "max_hold", ""];
    assert_eq!((fixture.runs(), counts.map(|text| fixture.count(text))), (3, [3, 1, 1, 1, 4]));
}

#[tokio::test(start_paused = true)]
async fn without_rerun_failed_a_failure_is_logged_with_its_causes_and_not_repeated() {
    #[derive(Debug, thiserror::Error)]
    #[error("no report")]
    struct ReportError(#[source] io::Error);

    let fixture = Fixture::new();
    let body = async |_| Err(ReportError(io::Error::other("the disk is full")));
    let job = tokio::spawn(fixture.locker.lock("k").wait(HOUR).on_schedule(due_now(), body));
    fixture.until(|it| it.count(GAVE_UP) == 1).await;
    fixture.shut_down(job).await;
    assert_eq!((fixture.count("no report: the disk is full"), fixture.count("")), (1, 1));
    assert!(fixture.log.text().contains("event ERROR"));
}

/// Rejects acquisitions with a lasting error, which a call returns at once, until it runs out of `denials`.
#[derive(Clone, Debug)]
struct Denying {
    inner: MemoryStore,
    denials: Arc<AtomicU32>,
}

impl crate::store::Store for Denying {
    crate::__forward_store!(inner: info renew release inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::FinishCancelled && self.inner.supports(feature)
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        match self.denials.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)) {
            Ok(_) => Err(StoreError::refused("permission denied").lasting()),
            Err(_) => self.inner.acquire(request).await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_acquisition_is_retried_until_the_allowance_ends() {
    for (denials, wait, runs) in [(3, 20 * SECOND, 1), (u32::MAX, 6 * SECOND, 0)] {
        let mut fixture = Fixture::new();
        fixture.locker = fixture
            .other_on(Denying { inner: store_with_runs(48 * HOUR), denials: Arc::new(denials.into()) });
        let job = fixture.spawn(fixture.locker.lock("k").wait(wait), due_now(), async |_| Ok(()));
        fixture.until(|it| it.runs() == 1 || it.count(GAVE_UP) == 1).await;
        fixture.shut_down(job).await;
        assert_eq!((fixture.runs(), fixture.count(RETRYING)), (runs, 1));
        assert_eq!(fixture.count("permission denied"), 2 - runs as usize);
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_warns_when_its_wait_ends_only_if_a_longer_one_could_help() {
    for (rerun_failed, wait, warnings) in
        [(false, Wait::AtMost(4 * SECOND), 0), (true, Wait::AtMost(4 * SECOND), 1), (true, Wait::Forever, 0)]
    {
        let fixture = Fixture::new();
        let schedule = parse("*/5 * * * *");
        let request = fixture.locker.lock("k").rerun_failed(rerun_failed);
        let guard = request.clone().once_per_schedule(schedule.clone()).acquire().await.expect("it is free");
        let job = fixture.spawn(request.wait(wait), schedule, async |_| Ok(()));
        sleep(280 * SECOND).await;
        drop(guard);
        fixture.shut_down(job).await;
        assert_eq!(
            (fixture.runs(), fixture.count("increase `wait`"), fixture.count("")),
            (0, warnings, warnings)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_wait_only_a_run_of_the_job_is_skipped_in_silence() {
    for (is_run, held_for, runs, errors) in [(true, 30, 0, 0), (false, 5, 1, 0), (false, 30, 0, 1)] {
        let fixture = Fixture::new();
        let holder = fixture.other().lock("k").record_outcome(is_run);
        tokio::spawn(holder.run(async move |_| sleep(held_for * SECOND).await));
        let request = fixture.locker.lock("k").wait(Duration::ZERO);
        let job = fixture.spawn(request, daily_at(start() + 3 * SECOND), async |_| Ok(()));
        sleep(TIMEOUT).await;
        fixture.shut_down(job).await;
        assert_eq!((fixture.runs(), fixture.count(GAVE_UP), fixture.count("")), (runs, errors, errors));
    }
}

#[tokio::test(start_paused = true)]
async fn a_time_that_comes_during_a_run_starts_afterwards_only_within_its_allowance() {
    for (wait, runs, dropped) in [(HOUR, 2, 0), (3 * SECOND, 1, 1)] {
        let fixture = Fixture::new();
        let now = TimeZone::UTC.to_datetime(start());
        let expression = format!("{},{} * * * * *", now.second(), (now.second() + 8) % 60);
        let schedule = Schedule::with_time_zone(&expression, "UTC").expect("it is valid");
        let job = fixture.spawn(fixture.locker.lock("k").wait(wait), schedule, async |earlier| {
            sleep(if earlier == 0 { 11 * SECOND } else { Duration::ZERO }).await;
            Ok(())
        });
        fixture.until(|it| it.runs() == 2 || it.count("too late") == 1).await;
        fixture.shut_down(job).await;
        assert_eq!((fixture.runs(), fixture.count(STILL_GOING), fixture.count("")), (runs, 1, 1 + dropped));
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_a_delay_and_a_wait_at_once_with_a_warning() {
    for is_held in [false, true] {
        let fixture = Fixture::new();
        let other = fixture.other();
        let _guard = other.lock(if is_held { "k" } else { "j" }).acquire().await.expect("it is free");
        let request = fixture.locker.lock("k").rerun_failed(true).wait(HOUR);
        let job = request.on_schedule(due_now(), async |_| Err("not yet"));
        // A job's body would be allowed to keep waiting.
        let job = tokio::spawn(fixture.locker.lock("outer").min_hold(SECOND).run(async move |_| job.await));
        sleep(SECOND / 2).await;
        assert_eq!(fixture.count("pause=30s"), usize::from(!is_held));
        assert!(fixture.locker.shutdown(20 * SECOND).await.is_empty());
        assert!(matches!(job.await, Ok(Ok(Ok(())))));
        assert_eq!((fixture.count(UNFINISHED), fixture.count(GAVE_UP)), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_lets_a_run_finish_and_warns_if_it_cuts_one() {
    for is_cut in [false, true] {
        let fixture = Fixture::new();
        let finish = Arc::new(Notify::new());
        let finished = Arc::clone(&finish);
        let request = fixture.locker.lock("k").wait(HOUR).expires(if is_cut { 5 * SECOND } else { TIMEOUT });

        let job = fixture.spawn(request, due_now(), move |_| {
            let finished = Arc::clone(&finished).notified_owned();
            async {
                finished.await;
                Ok(())
            }
        });
        fixture.until(|it| it.runs() == 1).await;

        let end_run = async {
            sleep(SECOND / 10).await;
            assert!(!job.is_finished());
            if !is_cut {
                finish.notify_one();
            }
        };
        let grace = if is_cut { Duration::ZERO } else { TIMEOUT };
        assert_eq!(tokio::join!(fixture.locker.shutdown(grace), end_run).0.len(), usize::from(is_cut));

        // A process may exit now.
        assert_eq!(fixture.count(UNFINISHED), usize::from(is_cut));
        assert!(matches!(job.await, Ok(Ok(()))));
        assert_eq!([fixture.count(UNFINISHED), fixture.count("")], [usize::from(is_cut); 2]);
    }
}

#[tokio::test]
async fn mistakes_are_returned_and_logged_before_the_first_time() {
    let fixture = Fixture::new();
    for locker in [fixture.locker.clone(), Locker::connect_lazy("memory:").expect("it is valid")] {
        let job = locker.lock("k");
        for (request, expected) in [
            (job.clone().once_per(HOUR), "`once_per`"),
            (job.clone().once_per_schedule(due_now()), "`once_per_schedule`"),
            (job.clone().window_offset(SECOND), "`window_offset`"),
            (job.clone().min_hold(SECOND), "`min_hold`"),
            (job.clone().read(true), "`read`"),
            (job.clone().permits(2), "`permits`"),
            (job.clone().reentrant(true), "`reentrant`"),
            (job.clone().rerun_failed(true).wait(Duration::ZERO), "needs a `wait`"),
            (job.clone().limit("k", 2), "its own key"),
            (job.clone().limit("slots", 0), "`permits`"),
            (job.clone().limit("a\nb", 1), "control"),
            (job.clone().max_runs(5), "requires `rerun_failed`"),
            (job.clone().rerun_failed(true).wait(HOUR).max_runs(0), "at least 1"),
            (job.clone().expires(Duration::ZERO), "`expires`"),
            (job.clone().renew(false).on_cancel(OnCancel::Expire), "requires renewal"),
            (locker.lock_many(["j", "k"]), "second key"),
            (locker.lock("a\nb"), "control"),
        ] {
            let logged = fixture.log.text().matches("scheduled job stopped").count();
            let job = request.on_schedule(daily_at(start() + HOUR), async |_| Ok::<_, LockError>(()));
            let error = timeout(TIMEOUT, job).await.expect("it does not sleep").expect_err("it is invalid");
            assert!(error.to_string().contains(expected), "{error}");
            assert_eq!(fixture.log.text().matches("scheduled job stopped").count(), logged + 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_standby_does_not_run_its_time_in_the_next_window() {
    let fixture = Fixture::new();
    let second = TimeZone::UTC.to_datetime(start()).second();
    let expression = format!("{second},{} * * * * *", (second + 8) % 60);
    let schedule = Schedule::with_time_zone(&expression, "UTC").expect("it is valid");
    let next = schedule.next_after(start().try_into().expect("it is valid"));
    let other = fixture.other();
    let guard = other
        .lock("k")
        .once_per_schedule(schedule.clone())
        .rerun_failed(true)
        .acquire()
        .await
        .expect("it is free");
    let (sender, mut times) = tokio::sync::mpsc::unbounded_channel();
    let body = async move |run: ScheduledRun| sender.send(run.time());
    let job = fixture.locker.lock("k").rerun_failed(true).on_schedule(schedule, body);
    let job = tokio::spawn(fixture.machine.run(job));
    sleep(SECOND / 2).await;
    drop(guard);
    fixture.machine.pause();
    sleep(7 * SECOND).await;
    fixture.machine.resume();
    assert_eq!(timeout(TIMEOUT, times.recv()).await, Ok(next));
    fixture.shut_down(job).await;
}

#[tokio::test(start_paused = true)]
async fn a_standby_gives_up_at_once_after_a_run_that_is_not_repeated_has_crashed() {
    let fixture = Fixture::new();
    let schedule = due_now();
    let crashed = fixture.locker.lock("k").once_per_schedule(schedule.clone()).expires(SECOND).renew(false);
    let _guard = crashed.acquire().await.expect("it is free");
    let standby = fixture.other().lock("k").wait(HOUR);
    let job = fixture.spawn(standby, schedule, async |_| Ok(()));
    fixture.until(|it| it.count(GAVE_UP) == 1).await;
    job.abort();
    assert_eq!((fixture.runs(), fixture.count("no success is recorded"), fixture.count("")), (0, 1, 1));
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn a_lazy_store_that_is_down_is_reported_at_once() {
    let mut fixture = Fixture::new();
    fixture.locker = Locker::connect_lazy("redis+unix:///nonexistent/redis.sock").expect("it is valid");
    let job = fixture.spawn(fixture.locker.lock("k"), daily_at(Timestamp::now() + HOUR), async |_| Ok(()));
    fixture.until(|it| it.log.text().contains("the store of a scheduled job is unavailable")).await;
    fixture.shut_down(job).await;
}

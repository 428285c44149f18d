//! `on_schedule`, which follows the wall clock. Most jobs here have just been due, and run at startup.

#[cfg(feature = "metrics-0-24")]
mod metric_values;
mod missed;
mod outages;
mod outcomes;
mod pauses;
mod recovery;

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
use crate::lease::{Lease, Owner};
use crate::store::{AcquireRequest, Fault, FaultStore, StoreExt as _, Verb};
use crate::{LockBuilder, OnCancel, Schedule, ScheduledRun};

const HOUR: Duration = Duration::from_secs(3_600);
/// Only a guard against hangs.
const TIMEOUT: Duration = Duration::from_secs(60);
const GAVE_UP: &str = "giving up on this time";
const RETRYING: &str = "failed, retrying";
const STILL_GOING: &str = "is still going";
const UNFINISHED: &str = "shutting down before";

/// A daily schedule with this time.
fn daily_at(time: Timestamp) -> Schedule {
    let time = TimeZone::UTC.to_datetime(time);
    let expression = format!("{} {} {} * * *", time.second(), time.minute(), time.hour());
    Schedule::with_time_zone(&expression, "UTC").expect("it is valid")
}

fn due_now() -> Schedule {
    daily_at(Timestamp::now())
}

/// A store in which the tests' keys were last used `age` ago.
fn store_with_runs(age: Duration) -> MemoryStore {
    let is_past = Arc::new(AtomicBool::new(true));
    let clock = Arc::clone(&is_past);
    let store = MemoryStore::with_clock(move || {
        let wall = SystemTime::UNIX_EPOCH.elapsed().expect("it is in the past");
        (Moment::now(), if clock.load(Ordering::SeqCst) { wall.saturating_sub(age) } else { wall })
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
        let locker = Locker::new(store.clone()).retention(7 * 24 * HOUR).expect("it is valid");
        Self { locker, store, log, runs: Arc::default(), _subscriber: subscriber }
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

#[tokio::test]
async fn a_late_start_runs_once_with_the_scheduled_time_and_a_skip_is_silent() {
    let time = Timestamp::from_second(Timestamp::now().as_second() - 1_800).expect("it is valid");
    let fixture = Fixture::new();
    let other = Locker::new(fixture.store.clone()).default_wait(HOUR);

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

    fixture.until(|it| it.runs() == 1 && it.log.text().matches("lock not acquired").count() == 1).await;
    let [job, other_job] = jobs;
    fixture.shut_down(job).await;
    other_job.abort();

    assert_eq!((fixture.runs(), fixture.count("")), (1, 0), "{}", fixture.log.text());
}

#[tokio::test]
async fn a_first_deployment_or_a_moved_schedule_repeats_nothing() {
    for store in [MemoryStore::new(), store_with_runs(3 * HOUR)] {
        let fixture = Fixture::new();
        let request = Locker::new(store).lock("k").wait(HOUR);
        let job = fixture.spawn(request, due_now(), async |_| Ok(()));
        fixture.until(|it| it.count("starts with the next") == 1).await;
        job.abort();
        assert_eq!(fixture.runs(), 0);
    }
}

#[tokio::test]
async fn a_start_after_the_allowance_or_without_one_runs_nothing() {
    for (delay, wait) in [(2 * HOUR, HOUR), (Duration::ZERO, Duration::ZERO)] {
        let fixture = Fixture::new();
        let request = fixture.locker.lock("k").wait(wait);
        let job = fixture.spawn(request, daily_at(Timestamp::now() - delay), async |_| Ok(()));
        tokio::task::yield_now().await;
        fixture.shut_down(job).await;
        assert_eq!((fixture.store.faults().calls(Verb::Acquire), fixture.count("")), (0, 0));
    }
}

#[tokio::test]
async fn an_error_a_panic_and_max_hold_each_use_one_of_three_runs() {
    let fixture = Fixture::new();
    // Failed acquisitions use none.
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
    assert_eq!((fixture.runs(), counts.map(|text| fixture.count(text))), (3, [2, 1, 1, 1, 3]));
}

#[tokio::test]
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

#[tokio::test]
async fn a_failed_acquisition_is_retried_until_the_allowance_ends() {
    for (denials, wait, runs) in [(3, 20 * SECOND, 1), (u32::MAX, 6 * SECOND, 0)] {
        let mut fixture = Fixture::new();
        fixture.locker =
            Locker::new(Denying { inner: store_with_runs(48 * HOUR), denials: Arc::new(denials.into()) });
        let job = fixture.spawn(fixture.locker.lock("k").wait(wait), due_now(), async |_| Ok(()));
        fixture.until(|it| it.runs() == 1 || it.count(GAVE_UP) == 1).await;
        fixture.shut_down(job).await;
        assert_eq!((fixture.runs(), fixture.count(RETRYING)), (runs, 1));
        assert_eq!(fixture.count("permission denied"), 2 - runs as usize);
    }
}

#[tokio::test]
async fn a_standby_warns_when_its_wait_ends_and_a_lost_race_is_silent() {
    for rerun_failed in [false, true] {
        let fixture = Fixture::new();
        let schedule = due_now();
        let request = fixture.locker.lock("k").rerun_failed(rerun_failed);
        let guard = request.clone().once_per_schedule(schedule.clone()).acquire().await.expect("it is free");
        let job = fixture.spawn(request.wait(4 * SECOND), schedule, async |_| Ok(()));
        fixture.until(|it| it.count("stopped standing by") == 1).await;
        drop(guard);
        fixture.shut_down(job).await;
        assert_eq!((fixture.runs(), fixture.count("")), (0, 1));
    }
    let fixture = Fixture::new();
    let guard = fixture.locker.lock("k").once_per(HOUR).record_outcome(true).await.expect("it is free");
    let job =
        fixture.spawn(fixture.locker.lock("k"), daily_at(Timestamp::now() + 3 * SECOND), async |_| Ok(()));
    fixture.until(|it| it.log.text().contains("lock not acquired")).await;
    drop(guard);
    fixture.shut_down(job).await;
    assert_eq!((fixture.runs(), fixture.count("")), (0, 0));
}

#[tokio::test]
async fn a_time_that_comes_during_a_run_starts_afterwards_only_within_its_allowance() {
    for (wait, runs, dropped) in [(HOUR, 2, 0), (3 * SECOND, 1, 1)] {
        let fixture = Fixture::new();
        let now = TimeZone::UTC.to_datetime(Timestamp::now());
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

#[tokio::test]
async fn a_shutdown_ends_a_delay_and_a_wait_at_once_with_a_warning() {
    for is_held in [false, true] {
        let fixture = Fixture::new();
        let other = Locker::new(fixture.store.clone());
        let _guard = other.lock(if is_held { "k" } else { "j" }).acquire().await.expect("it is free");
        let request = fixture.locker.lock("k").rerun_failed(true).wait(HOUR);
        let job = request.on_schedule(due_now(), async |_| Err("not yet"));
        // A job's body would be allowed to keep waiting.
        let job = tokio::spawn(fixture.locker.lock("outer").min_hold(SECOND).run(async move |_| job.await));
        fixture.until(|it| it.count(RETRYING) == 1 || it.log.text().contains("rule=")).await;
        assert_eq!(fixture.count("pause=30s"), usize::from(!is_held));
        assert!(fixture.locker.shutdown(20 * SECOND).await.is_empty());
        assert!(matches!(job.await, Ok(Ok(Ok(())))));
        assert_eq!((fixture.count(UNFINISHED), fixture.count(GAVE_UP)), (1, 0));
    }
}

#[tokio::test]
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
            (job.clone().rerun_failed(true), "needs a `wait`"),
            (job.clone().max_runs(5), "requires `rerun_failed`"),
            (job.clone().rerun_failed(true).wait(HOUR).max_runs(0), "at least 1"),
            (job.clone().expires(Duration::ZERO), "`expires`"),
            (job.clone().renew(false).on_cancel(OnCancel::Expire), "requires renewal"),
            (locker.lock_many(["j", "k"]), "second key"),
            (locker.lock("a\nb"), "control"),
        ] {
            let logged = fixture.log.text().matches("scheduled job stopped").count();
            let job =
                request.on_schedule(daily_at(Timestamp::now() + HOUR), async |_| Ok::<_, LockError>(()));
            let error = timeout(TIMEOUT, job).await.expect("it does not sleep").expect_err("it is invalid");
            assert!(error.to_string().contains(expected), "{error}");
            assert_eq!(fixture.log.text().matches("scheduled job stopped").count(), logged + 1);
        }
    }
}

#[tokio::test]
async fn a_stalled_standby_does_not_run_its_time_in_the_next_window() {
    let fixture = Fixture::new();
    let second = TimeZone::UTC.to_datetime(Timestamp::now()).second();
    let expression = format!("{second},{} * * * * *", (second + 8) % 60);
    let schedule = Schedule::with_time_zone(&expression, "UTC").expect("it is valid");
    let next = schedule.next_after(SystemTime::now());
    let other = Locker::new(fixture.store.clone());
    let guard = other.lock("k").once_per_schedule(schedule.clone()).acquire().await.expect("it is free");
    let (sender, mut times) = tokio::sync::mpsc::unbounded_channel();
    let body = async move |run: ScheduledRun| sender.send(run.time());
    let job = tokio::spawn(fixture.locker.lock("k").wait(HOUR).on_schedule(schedule, body));
    fixture.until(|it| it.log.text().contains("rule=")).await;
    drop(guard);
    std::thread::sleep(7 * SECOND);
    assert_eq!(timeout(TIMEOUT, times.recv()).await, Ok(next));
    fixture.shut_down(job).await;
    assert_eq!(fixture.count("too late"), 1);
}

#[tokio::test]
async fn a_standby_gives_up_at_once_after_a_run_that_is_not_repeated_has_crashed() {
    let fixture = Fixture::new();
    let schedule = due_now();
    let crashed = fixture.locker.lock("k").once_per_schedule(schedule.clone()).expires(SECOND).renew(false);
    let _guard = crashed.acquire().await.expect("it is free");
    let standby = Locker::new(fixture.store.clone()).lock("k").wait(HOUR);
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

//! A job that its schedule starts: a loop over the ticks, with one `once_per` call and its retries for each.
//!
//! Invariant: a call starts only while its scheduled time owns the window, and its wait ends before the next one.

use std::convert::Infallible;
use std::error::Error;
use std::future::{pending, poll_fn};
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;

use super::LockBuilder;
use super::leader::wait_until_shutdown_begins;
use crate::error::{LockError, Locked, LossCause};
use crate::held::Held;
use crate::lock::acquire::request::LockRequest;
use crate::lock::state::retry::random_duration_up_to;
use crate::observe::scheduled as log;
use crate::options::{BodyKind, Wait};
use crate::rt::future::{run_until_cancelled, run_until_interrupted};
use crate::schedule::{Calendar, Schedule};
use crate::ticks;

/// How late a job without a `wait` may still make its attempt, and how long after its `wait` any call may be granted.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// The pause before each rerun: its maximum, and the number by which the remaining allowance is divided to fit it.
const RERUN_PAUSES: [(Duration, u32); 2] = [(Duration::from_secs(30), 8), (Duration::from_secs(300), 2)];
/// A call retries an outage by itself. These bound the pause after an error that it returns early, which mostly needs
/// an operator.
const MIN_ACQUIRE_PAUSE: Duration = Duration::from_millis(50);
const MAX_ACQUIRE_PAUSE: Duration = Duration::from_secs(5);

type BoxError = Box<dyn Error + Send + Sync>;

/// One run of a job, passed to the body of [`LockBuilder::on_schedule`].
///
/// It dereferences to [`Held`], which has the run's fencing token.
#[derive(Clone, Debug)]
pub struct ScheduledRun {
    held: Held,
    time: SystemTime,
}

impl ScheduledRun {
    /// Returns the scheduled time that this run is for. A late run or a rerun has the same one.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        self.time
    }
}

impl Deref for ScheduledRun {
    type Target = Held;

    fn deref(&self) -> &Held {
        &self.held
    }
}

impl LockBuilder {
    /// Runs a clone of `body` for each time of `schedule`, in only one of the processes that call this with the same key.
    /// Returns when the locker shuts down.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use std::time::{Duration, SystemTime};
    /// # async fn write_report(_: SystemTime) -> std::io::Result<()> { Ok(()) }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let locker = lockattr::Locker::connect("memory:").await?;
    /// const HOUR: Duration = Duration::from_secs(3600);
    ///
    /// let nightly = lockattr::Schedule::with_time_zone("30 2 * * *", "UTC")?;
    /// let report = locker.lock("report").rerun_failed(true).wait(2 * HOUR).max_hold(HOUR);
    /// let job = report.on_schedule(nightly, async |run| write_report(run.time()).await);
    /// let job = tokio::spawn(job);
    /// # locker.shutdown(Duration::ZERO).await;
    /// # job.await??;
    /// # Ok(()) }
    /// ```
    ///
    /// The body returns `Result<(), E>`, where `E` converts into a boxed error that is `Send + Sync`. A body that only uses
    /// `?` must name its error type, as in `async move |run| { save(&pool, run.time()).await?; anyhow::Ok(()) }`.
    ///
    /// # How late a run may start
    ///
    /// [`wait`](Self::wait), or else the locker's default, is how long after its scheduled time a run may still start.
    /// Within it, other processes stand by, a failed acquisition is retried, and a process that has just started, or was
    /// busy with an earlier run, catches up. It always ends before the next scheduled time: a minute before, or halfway
    /// there if that is less than two minutes away. [`Wait::Forever`] lasts until then.
    ///
    /// Without a `wait`, each time gets one attempt, up to ten seconds late, and a process makes none at startup. The
    /// time is skipped in silence if the key is held then, even by an earlier run or one that has crashed.
    ///
    /// # Failed runs
    ///
    /// A run fails if it returns an error, panics, or is stopped by [`max_hold`](Self::max_hold) or another loss. That never
    /// ends the loop, and neither does a store error.
    ///
    /// By default, a body that has begun is not repeated. With [`rerun_failed`](Self::rerun_failed), a standby takes over,
    /// and each process runs the body up to three times for one scheduled time. It pauses for 30 seconds and then for five
    /// minutes, or less to fit the `wait`.
    ///
    /// Failures are logged with their causes. The process logs an error if it gives up on a time. It logs a warning if it
    /// was too late for one, if its wait ends while the key is held, or if a shutdown leaves one unfinished.
    ///
    /// # Errors
    ///
    /// An invalid key or option is logged and returned before the first scheduled time. These are
    /// [invalid](LockError::InvalidOptions) here: `once_per`, `once_per_schedule`, `window_offset`, `min_hold`, `read`,
    /// `permits`, `reentrant`, several keys, and `rerun_failed` without a `wait`. If a [lazy](crate::Locker::connect_lazy)
    /// store is down at first, that is logged, and an option that it lacks is only found once it is up.
    ///
    /// A [shutdown](crate::Locker::shutdown) returns `Ok`: at once, or after the run if one is in progress.
    ///
    /// # Cancel safety
    ///
    /// Same as [`run`](Self::run).
    #[doc(alias = "cron", alias = "scheduler", alias = "every")]
    pub async fn on_schedule<E: Into<Box<dyn Error + Send + Sync>>>(
        self,
        schedule: Schedule,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), E> + Clone,
    ) -> Result<(), LockError> {
        let name = self.first_key_name();
        let job = Job { name: name.clone(), schedule, request: self.with_body(BodyKind::Async) };
        // A job is often spawned, and its result never read.
        job.run(body).await.inspect_err(|error| log::job_stopped(&name, error))
    }
}

struct Job {
    name: Locked,
    schedule: Schedule,
    request: LockBuilder,
}

struct Limits {
    wait: Duration,
    /// When the call is dropped, unless its body has begun.
    starts_by: Timestamp,
}

/// How the last call for a scheduled time has ended.
enum Outcome {
    /// The work is done, by this call or another.
    Done,
    /// No call was made, or the process has stalled during one.
    TooLate,
    ShutDown,
    /// The run has outlasted the grace period, which is already logged.
    Cut,
    RunFailed(BoxError),
    NotAcquired(LockError),
}

// These methods take the body by value, because a reference across an await would require it to be `Sync`.
impl Job {
    async fn run<E: Into<BoxError>>(
        self,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), E> + Clone,
    ) -> Result<(), LockError> {
        let inner = &self.request.locker.inner;
        let mut calendar = Calendar::new(self.schedule.clone(), Timestamp::now());
        calendar.start_earlier(self.allowance());
        self.validate()?;
        // A lazy store shows what it supports only once it is open. If it is down, the first call finds out.
        let opening = self.request.locker.open_store_for_call(
            &self.name,
            Wait::AtMost(Duration::ZERO),
            inner.env.now(),
            || inner.is_closing(),
        );
        match Box::pin(opening).await {
            Ok(()) => self.validate()?,
            Err(LockError::ShuttingDown { .. }) => {}
            Err(error) => log::store_unavailable(&self.name, &error),
        }
        loop {
            let tick = ticks::next_tick(&mut calendar, |time| log::dropped(&self.name, time));
            let Some(time) = self.unless_shut_down(tick).await else { return Ok(()) };
            // Boxed, so that a job at rest stays small.
            Box::pin(self.complete(time, body.clone())).await?;
        }
    }

    fn validate(&self) -> Result<(), LockError> {
        let LockBuilder { locker, keys, options, call_site } = &self.request;
        let invalid = |reason| LockError::InvalidOptions { locked: self.name.clone(), reason };
        let unsupported = [
            (options.once_per.is_some(), "`once_per`"),
            (options.has_schedule(), "`once_per_schedule`"),
            (!options.window_offset.is_zero(), "`window_offset`"),
            (options.min_hold.is_some(), "`min_hold`"),
            (options.read, "`read`"),
            (options.permits.is_some(), "`permits`"),
            (options.reentrant, "`reentrant`"),
            (keys.len() > 1, "a second key"),
        ];
        if let Some((_, option)) = unsupported.into_iter().find(|(is_set, _)| *is_set) {
            return Err(invalid(format!("`on_schedule` does not support {option}; remove it")));
        }
        if options.rerun_failed && self.allowance().is_zero() {
            return Err(invalid(
                "`rerun_failed` needs a `wait` here; set it to how long after its scheduled time a run may still start"
                    .to_owned(),
            ));
        }
        let mut options = self.request_with(Duration::ZERO).options;
        options.apply_schedule_window_and_cap_wait().map_err(invalid)?;
        match LockRequest::new(locker, keys.clone(), &options, call_site, locker.inner.env.now()) {
            Err(LockError::Unsupported { .. }) if locker.inner.store.open_if_lazy().is_some() => Ok(()),
            result => result.map(drop),
        }
    }

    /// Makes calls for the scheduled `time` until its work is done, or this process stops trying.
    async fn complete<E: Into<BoxError>>(
        &self,
        time: Timestamp,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), E> + Clone,
    ) -> Result<(), LockError> {
        let reruns = if self.request.options.rerun_failed { &RERUN_PAUSES[..] } else { &[] };
        let mut reruns = reruns.iter();
        let inner = &self.request.locker.inner;
        let mut outcome = Outcome::TooLate;
        let mut is_retry = false;
        while let Some(limits) = self.limits(time) {
            outcome = self.call(time, limits, body.clone()).await?;
            let left = self.limits(time).map_or(Duration::ZERO, |limits| limits.wait);
            let pause = match &outcome {
                Outcome::RunFailed(_) => reruns.next().map(|&(max, divisor)| max.min(left / divisor)),
                // Another run has used the window. After a failure, it may be this process's grant, which is being undone.
                Outcome::NotAcquired(LockError::Busy { used_window: Some(_), .. }) if !is_retry => None,
                Outcome::NotAcquired(_) => {
                    let base = (left / 8).clamp(MIN_ACQUIRE_PAUSE, MAX_ACQUIRE_PAUSE);
                    Some(base + random_duration_up_to(base, inner.env.random()))
                }
                _ => None,
            };
            let Some(pause) = pause.filter(|pause| *pause < left) else { break };
            match &outcome {
                Outcome::RunFailed(error) => log::retrying(&self.name, time, &**error, pause),
                // Only once, since it may fail like this for hours.
                Outcome::NotAcquired(error) if !is_retry => log::retrying(&self.name, time, error, pause),
                _ => {}
            }
            is_retry = matches!(outcome, Outcome::NotAcquired(_));
            if self.unless_shut_down(ticks::sleep(pause)).await.is_none() {
                outcome = Outcome::ShutDown;
                break;
            }
        }
        self.log_unless_done(time, outcome);
        Ok(())
    }

    /// Fails only if every later call would too.
    async fn call<E: Into<BoxError>>(
        &self,
        time: Timestamp,
        Limits { wait, starts_by }: Limits,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), E>,
    ) -> Result<Outcome, LockError> {
        let inner = &self.request.locker.inner;
        let has_begun = &AtomicBool::new(false);
        let mut call = pin!(self.request_with(wait).run_fallible(async move |held| {
            has_begun.store(true, Ordering::Relaxed);
            let run = pin!(body(ScheduledRun { held, time: ticks::to_system_time(time) }));
            let Ok(result) = run_until_interrupted(pin!(self.warn_if_grace_ends(time)), run).await;
            result.map_err(Into::<BoxError>::into)
        }));
        let mut shutdown = pin!(wait_until_shutdown_begins(inner));
        let result = poll_fn(|cx| {
            if !has_begun.load(Ordering::Relaxed) {
                // Inside a leader or another job, the shutdown itself would let the call keep waiting.
                if shutdown.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(Err(Outcome::ShutDown));
                }
                // After a stall, the call would make one more attempt, and run this time's body in the next one's
                // window. Dropping it undoes any grant.
                if Timestamp::now() > starts_by {
                    return Poll::Ready(Err(Outcome::TooLate));
                }
            }
            catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(cx).map(Ok))).unwrap_or_else(|panic| {
                let message = panic.downcast_ref::<String>().map(String::as_str);
                let message = message.or(panic.downcast_ref().copied()).unwrap_or("no message");
                Poll::Ready(Err(Outcome::RunFailed(format!("the job panicked: {message}").into())))
            })
        });
        let result = match result.await {
            Ok(result) => result,
            Err(outcome) => return Ok(outcome),
        };
        Ok(match result {
            Ok(Ok(())) => Outcome::Done,
            Ok(Err(error)) => Outcome::RunFailed(error),
            Err(error) if error.is_done() => Outcome::Done,
            Err(LockError::ShuttingDown { .. }) => Outcome::ShutDown,
            Err(LockError::Lost { cause: LossCause::ShutDown, .. }) => Outcome::Cut,
            Err(error @ LockError::Lost { .. }) if has_begun.load(Ordering::Relaxed) => {
                Outcome::RunFailed(error.into())
            }
            Err(
                error @ (LockError::Busy { .. }
                | LockError::QueueFull { .. }
                | LockError::Lost { .. }
                | LockError::Store { .. }
                | LockError::Setup { .. }),
            ) => Outcome::NotAcquired(error),
            Err(error) => return Err(error),
        })
    }

    /// A process usually exits right after its shutdown, long before the run loses its lock.
    async fn warn_if_grace_ends(&self, time: Timestamp) -> Infallible {
        let mut grace_ended = self.request.locker.inner.grace_ended.subscribe();
        drop(grace_ended.wait_for(|has_ended| *has_ended).await);
        log::left_by_shutdown(&self.name, time);
        // The shutdown waits for this.
        drop(grace_ended);
        pending().await
    }

    fn log_unless_done(&self, time: Timestamp, outcome: Outcome) {
        match outcome {
            Outcome::TooLate => log::dropped(&self.name, time),
            Outcome::Done | Outcome::Cut => {}
            Outcome::ShutDown => log::left_by_shutdown(&self.name, time),
            Outcome::NotAcquired(error @ LockError::Busy { used_window: None, .. }) => {
                if !self.allowance().is_zero() {
                    log::stopped_standing_by(&self.name, time, &error);
                }
            }
            Outcome::NotAcquired(error) => log::gave_up(&self.name, time, &error),
            Outcome::RunFailed(error) => log::gave_up(&self.name, time, &*error),
        }
    }

    fn allowance(&self) -> Duration {
        self.request.options.wait.limit()
    }

    /// The limits of a call for `time`, or `None` if it is too late for one. This reads the wall clock, because a pause, a
    /// suspend or a step of the clock may have moved the process into the next time's window.
    fn limits(&self, time: Timestamp) -> Option<Limits> {
        let now = Timestamp::now();
        let window = self.schedule.window_for(time, now)?;
        let delay = window.since_scheduled_time;
        let max_delay = if self.allowance().is_zero() { MAX_DELAY } else { self.allowance() };
        let wait = self.allowance().saturating_sub(delay).min(window.max_wait);
        // The last attempt gets half of the margin before the next window, and clock skew the rest.
        let starts_by = now + (wait + MAX_DELAY).min((window.max_wait + window.until_end) / 2);
        (delay < max_delay).then_some(Limits { wait, starts_by })
    }

    fn request_with(&self, wait: Duration) -> LockBuilder {
        self.request.clone().once_per_schedule(self.schedule.clone()).catch_up(true).wait(wait)
    }

    async fn unless_shut_down<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        run_until_cancelled(pin!(wait_until_shutdown_begins(&self.request.locker.inner)), pin!(work)).await
    }
}

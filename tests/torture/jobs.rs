//! The calls of a job row: jobs that must run once, with each of the options that guarantee it.
//!
//! Invariant: no window and no minimum hold ends during a run, so each key stands for one window, and the checker needs
//! neither the store's clock nor a tolerance.

use std::time::{Duration, SystemTime};

use lockattr::{Held, LockBuilder, LockError, Locker};

use crate::Failure;
use crate::api::{Api, Call, CallContext};
use crate::client::ClientConfig;
use crate::history::now;
use crate::mode::LockMode;
use crate::nemesis::Nemesis;
use crate::random::Random;
use crate::validity::HoldRecording;

/// The length of every window and minimum hold.
const PERIOD: Duration = Duration::from_secs(24 * 3600);
/// How often a new key that all clients call appears, for each kind of job.
const NEW_KEY_INTERVAL_NANOS: u64 = 300_000_000;

/// The options of a job. Its key starts with the kind's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobKind {
    OncePer,
    OncePerRerunFailed,
    /// `min_hold` and `rerun_failed`.
    Webhook,
}

impl JobKind {
    const ALL: [(Self, &str); 3] =
        [(Self::OncePer, "once:"), (Self::OncePerRerunFailed, "rerun:"), (Self::Webhook, "webhook:")];

    pub(crate) fn from_key(key: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, prefix)| key.starts_with(prefix)).map(|(kind, _)| *kind)
    }

    pub(crate) fn builder(self, locker: &Locker, key: &str, window_offset: Duration) -> LockBuilder {
        let builder = locker.lock(key).rerun_failed(self != Self::OncePer);
        match self {
            Self::OncePer | Self::OncePerRerunFailed => builder.once_per(PERIOD).window_offset(window_offset),
            Self::Webhook => builder.min_hold(PERIOD),
        }
    }
}

/// What makes a call a job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Job {
    kind: JobKind,
    window_offset: Duration,
    fails: bool,
}

/// The offset that puts the current time in the middle of a window.
pub(crate) fn centered_window_offset() -> Result<Duration, Failure> {
    let half_a_window_ahead = SystemTime::UNIX_EPOCH.elapsed()? + PERIOD / 2;
    Ok(Duration::from_secs(half_a_window_ahead.as_secs() % PERIOD.as_secs()))
}

pub(crate) fn random_call(
    random: &mut Random,
    config: &ClientConfig,
    op: u64,
    window_offset: Duration,
) -> Call {
    let (kind, prefix) = JobKind::ALL[random.below(JobKind::ALL.len())];
    let (key, wait) = if random.percent(50) {
        // Nobody else calls this key, so no takeover can excuse a success that was not recorded.
        (format!("{prefix}client-{}-call-{op}", config.name), Duration::ZERO)
    } else {
        let number = (now() / NEW_KEY_INTERVAL_NANOS).saturating_sub(random.next() % 6);
        let wait = if random.percent(50) { Duration::ZERO } else { random.micros(0..200_000) };
        (format!("{prefix}{number}"), wait)
    };

    let work_time = if config.nemesis == Nemesis::Outage && random.percent(3) {
        // Under a guard, such a body can succeed after its lock was lost.
        random.fraction_of(config.ttl, 100..130)
    } else {
        random.micros(10_000..150_000)
    };

    Call {
        op,
        keys: vec![key],
        api: [Api::Run, Api::Guard][random.below(2)],
        mode: LockMode::Alone,
        wait,
        work_time,
        blocking: false,
        panics: false,
        job: Some(Job { kind, window_offset, fails: random.percent(25) }),
    }
}

/// Returns `Ok` even if the body fails. Under a guard, `Ok` also means that the store has responded to the release.
pub(crate) async fn perform(context: &CallContext, call: &Call, job: Job) -> Result<(), LockError> {
    let builder = job.kind.builder(&context.locker, &call.keys[0], job.window_offset);
    let builder = builder.expires(context.ttl).wait(call.wait);
    if call.api == Api::Run {
        return builder.run_fallible(async |held| run_body(context, &held, call, job).await).await.map(drop);
    }
    let guard = builder.acquire().await?;
    if run_body(context, &guard.held(), call, job).await.is_ok() {
        guard.mark_success();
    }
    guard.release().await
}

/// The history shows a body as finished only if it succeeds, and does so before the locker learns of the success.
async fn run_body(context: &CallContext, held: &Held, call: &Call, job: Job) -> Result<(), ()> {
    let recording = HoldRecording::enter((&context.recorder, &context.register), call.op, held, false);
    // The coordinator prefers to kill clients that have read the register.
    context.register.read(call.op, &call.keys[0], held.token().get(), false);
    tokio::time::sleep(call.work_time).await;
    if job.fails {
        return Err(());
    }
    recording.finish();
    Ok(())
}

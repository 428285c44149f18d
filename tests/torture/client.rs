//! A client process: acquires, works and releases at random until its deadline, and records its history.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use lockattr::{LockError, Locker};
use rustix::process::{Signal, getppid, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use tokio::task::LocalSet;

use crate::Failure;
use crate::api::{Api, Call, CallContext, perform};
use crate::cancel::{CancelPoint, InjectedPanic, cancel_at, catch_panic, silence_injected_panics};
use crate::final_pass;
use crate::history::{Event, Outcome, now};
use crate::jobs;
use crate::mode::LockMode;
use crate::monitor;
use crate::nemesis::Nemesis;
use crate::process::Process;
use crate::random::Random;
use crate::register::RegisterClient;
use crate::stores;
use crate::validity::Recorder;

/// A client's configuration, passed to its process as a JSON argument.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClientConfig {
    pub(crate) directory: PathBuf,
    pub(crate) name: String,
    pub(crate) store: String,
    pub(crate) register: SocketAddr,
    pub(crate) nemesis: Nemesis,
    /// Whether some of the calls share their keys.
    pub(crate) shares: bool,
    /// The offset of the jobs' `once_per` windows. Set if the client runs jobs.
    pub(crate) job_window_offset: Option<Duration>,
    pub(crate) seed: u64,
    pub(crate) ttl: Duration,
    /// See `Row::time_scale`.
    pub(crate) time_scale: Duration,
    pub(crate) lock_delay: Duration,
    pub(crate) until: u64,
    /// See `Row::quiet_time`.
    pub(crate) quiet_time: Duration,
    pub(crate) keys: usize,
    /// The number of lockers, each on a dedicated thread and runtime, and the number of tasks per locker.
    pub(crate) lockers: usize,
    pub(crate) tasks: usize,
    pub(crate) parent: u32,
}

impl ClientConfig {
    /// Whether to stop making calls. Only the coordinator knows when a quiet time ends, because the last fault may
    /// outlast `until`.
    fn is_over(&self) -> bool {
        now() >= self.until
            && (self.quiet_time.is_zero() || final_pass::healed_path(&self.directory).exists())
    }
}

/// The entry point of a client process.
pub(crate) fn run(config: &str) -> Result<(), Failure> {
    let config: ClientConfig = serde_json::from_str(config)?;

    // Always die with the coordinator, even while this client is paused.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if getppid().is_none_or(|parent| parent.as_raw_nonzero().get().unsigned_abs() != config.parent) {
        return Ok(());
    }

    // Most clients end before they would prepare a write, so half of them do that at once.
    #[cfg(feature = "testing")]
    if config.seed.is_multiple_of(2) {
        lockattr::store::PostgresStore::prepare_at_once();
    }

    silence_injected_panics();
    let mut lockers = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(stores::open_lockers(&config.store, config.lockers, config.lock_delay))?;
    if config.nemesis == Nemesis::KillTakeover {
        let directory = config.directory.join("takeover");
        lockers = lockers.into_iter().map(|locker| locker.takeover_dir(&directory)).collect();
    }

    // The coordinator injects no faults before this file exists.
    let recorder = Recorder::start(&config.directory.join(format!("client-{}.jsonl", config.name)))?;
    let monitored = monitor::is_in_process(&config.store).then(|| {
        let (locker, directory, ttl) = (lockers[0].clone(), config.directory.clone(), config.ttl);
        monitor::start(&directory, ttl, move || async move { Ok(locker) })
    });

    thread::scope(|scope| {
        for (number, locker) in lockers.iter().enumerate() {
            let (config, recorder) = (&config, &recorder);
            scope.spawn(move || {
                if let Err(error) = run_locker(config, number as u64, locker, recorder) {
                    recorder.report_violation(format!("a client failed: {error}"));
                }
            });
        }
    });

    if let Some(monitored) = monitored {
        monitored?.finish()?;
    }
    Ok(())
}

/// One locker's tasks, from start to shutdown.
fn run_locker(
    config: &ClientConfig,
    number: u64,
    locker: &Locker,
    recorder: &Arc<Recorder>,
) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let tasks = LocalSet::new();
    let mut random = Random::new(config.seed ^ (number + 1).wrapping_mul(0x5851_F42D_4C95_7F2D));

    for _ in 0..config.tasks {
        let context = CallContext {
            locker: locker.clone(),
            recorder: Arc::clone(recorder),
            register: RegisterClient::connect(config.register)?,
            ttl: config.ttl,
        };
        let mut worker = Worker { context, config: config.clone(), random: Random::new(random.next()) };
        tasks.spawn_local(async move {
            while !worker.config.is_over() {
                worker.make_call().await;
            }
        });
    }

    runtime.block_on(async {
        tasks.await;
        let grace = if config.job_window_offset.is_some() {
            final_pass::wait_until_healed(&config.directory).await;
            // After an outage, the client has to reconnect before it can record its successes.
            Duration::from_secs(10)
        } else {
            Duration::from_secs(2)
        };
        let held = locker.shutdown(grace).await.len();
        recorder.write(&Event::Closed { at: now(), held });
    });
    Ok(())
}

struct Worker {
    context: CallContext,
    config: ClientConfig,
    random: Random,
}

impl Worker {
    async fn make_call(&mut self) {
        let (call, cancel_point) = (self.random_call(), self.random_cancel_point());
        let recorder = Arc::clone(&self.context.recorder);
        let (op, keys, api, mode) = (call.op, call.keys.clone(), format!("{:?}", call.api), call.mode);
        recorder.write(&Event::Ask { op, at: now(), keys, way: api, share: mode });
        let work = catch_panic(perform(&self.context, &call));
        let ended = match cancel_point {
            Some(cancel_point) => cancel_at(work, cancel_point).await,
            None => Some(work.await),
        };
        let outcome = match ended {
            None => Outcome::Cut,
            Some(Err(panic)) if panic.is::<InjectedPanic>() => Outcome::Panicked,
            Some(Err(_)) => Outcome::Undeclared { text: "an unexpected panic".to_owned() },
            Some(Ok(Ok(()))) => Outcome::Done,
            Some(Ok(Err(error))) => outcome_of_error(&error),
        };
        // Jobs are paced, because most of their calls add a key to the final pass.
        let pause_micros = match (call.job, &outcome) {
            (None, _) => 0..4_000,
            (Some(_), Outcome::Store { .. }) => 200_000..400_000,
            (Some(_), _) => 0..40_000,
        };
        recorder.write(&Event::End { op, at: now(), outcome });
        tokio::time::sleep(self.random.micros(pause_micros)).await;
    }

    fn random_call(&mut self) -> Call {
        let random = &mut self.random;
        let op = self.context.recorder.next_op();
        if let Some(window_offset) = self.config.job_window_offset {
            return jobs::random_call(random, &self.config, op, window_offset);
        }

        let first = random.below(self.config.keys);
        let mut keys = vec![first];
        if random.percent(20) {
            // Do not sort the keys, so that two such calls may request them in opposite orders.
            keys.push((first + 1 + random.below(self.config.keys - 1)) % self.config.keys);
        }
        let mode = if self.config.shares { LockMode::random(random, &keys) } else { LockMode::Alone };
        let keys = keys.iter().map(|key| format!("k{key}")).collect();

        let usual = [Api::Attribute, Api::Run, Api::Guard][random.below(3)];
        let api = match self.config.nemesis {
            Nemesis::NoRuntime => [Api::DroppedElsewhere, Api::OutlivesItsRuntime, usual][random.below(3)],
            Nemesis::Fork if random.percent(20) => Api::Forked,
            _ => usual,
        };

        let wait = match random.below(10) {
            // Do not wait long, because other calls of this client need this thread before they can end.
            _ if api == Api::OutlivesItsRuntime => random.micros(0..20_000),
            0..2 => Duration::ZERO,
            2..4 => random.micros(0..500_000),
            _ => Duration::from_secs(5),
        };

        let (ttl, blocking) = (self.config.ttl, random.percent(50));
        let long_hold_percent = if self.config.store.starts_with("broken:") { 10 } else { 1 };
        let work_time = match self.config.nemesis {
            // Block the thread for longer than the lease, so that nothing else can run on it.
            Nemesis::Busy if random.percent(10) => random.fraction_of(ttl, 150..250),
            // Hold the lock across a restart of the server, and until other clients retry.
            Nemesis::ServerForgets if random.percent(30) => random.fraction_of(ttl, 20..60),
            // Outlast the operator's requests between listing a lease and releasing it, also on a slow store. A
            // thread that is blocked for so long would miss the grant of its other task.
            Nemesis::Force if random.percent(60) && !blocking => random.fraction_of(ttl, 40..120),
            // Hold the lock for longer than a grace period.
            Nemesis::DataLoss if random.percent(10) && !blocking => random.fraction_of(ttl, 5..25),
            Nemesis::DataLoss => random.micros(0..30_000),
            // Nothing can stop a body that blocks its thread when the lock is lost.
            nemesis if (nemesis == Nemesis::Pause || nemesis.revokes_leases()) && random.percent(30) => {
                random.fraction_of(ttl, 5..20)
            }
            Nemesis::ClockForwardDelay if random.percent(30) => random.fraction_of(ttl, 5..60),
            Nemesis::Kill | Nemesis::KillTakeover if random.percent(30) && !blocking => {
                random.fraction_of(self.config.time_scale, 5..60)
            }
            // Hold the lock across a few renewals. Some of the broken stores only fail there.
            Nemesis::Calm | Nemesis::Kill if random.percent(long_hold_percent) && !blocking => {
                random.fraction_of(ttl, 100..130)
            }
            nemesis if nemesis.needs_server() && random.percent(1) && !blocking => {
                random.fraction_of(ttl, 100..130)
            }
            // Hold the lock for long enough that others join it.
            _ if mode != LockMode::Alone => random.micros(10_000..60_000),
            _ => random.micros(0..8_000),
        };

        let panics = self.config.nemesis == Nemesis::Panic && random.percent(40);
        Call { op, keys, api, mode, wait, work_time, blocking, panics, job: None }
    }

    fn random_cancel_point(&mut self) -> Option<CancelPoint> {
        if self.config.nemesis != Nemesis::Cancel || self.random.percent(30) {
            return None;
        }
        Some(if self.random.percent(50) {
            CancelPoint::After(self.random.micros(0..50_000))
        } else {
            CancelPoint::AfterPolls(self.random.below(8))
        })
    }
}

fn outcome_of_error(error: &LockError) -> Outcome {
    match error {
        LockError::Busy { .. } => Outcome::Busy,
        LockError::Lost { cause, .. } => Outcome::Lost { cause: format!("{cause:?}") },
        LockError::Store { .. } => Outcome::Store { text: error.to_string() },
        LockError::ShuttingDown { .. } => Outcome::ShuttingDown,
        _ => Outcome::Undeclared { text: error.to_string() },
    }
}

/// Starts a client's process. Its output goes to a file beside its history.
pub(crate) fn start(config: &ClientConfig) -> Result<Process, Failure> {
    let log = File::create(config.directory.join(format!("client-{}.txt", config.name)))?;
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("client").arg(serde_json::to_string(config)?);
    Process::start(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))
}

//! `lockattr run`: acquires the lock, runs the command, and releases the lock.
//!
//! Invariant: on every path, the lock is released only after all of the job's processes have exited.

mod busy;
mod child;
pub(crate) mod exec;
mod job;
mod nested;
mod report;
pub(crate) mod signals;
mod supervise;
pub(crate) mod terminal;
pub(crate) mod ticket;
mod wait;
pub(crate) mod watchdog;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use lockattr::lease::FencingToken;
use lockattr::{Guard, LockError, Locker, Moment};
use rustix::process::Signal;

use self::exec::refuse_missing;
use self::report::{Ending, Facts, Outcome, Say, object};
use self::signals::Signals;
use self::supervise::{Ended, hold};
use self::terminal::Terminal;
use self::wait::{UNDO, Unlocked, acquire, connect, is_settled};
use crate::args::{OncePer, Run, StoreArguments};
use crate::exit::{Failure, LOST, NOT_EXECUTABLE};
use crate::store::place_of;
use crate::text::{quoted, time};

/// How long a failed release is retried. This outlasts a typical leader election.
const RELEASE_RETRY: Duration = Duration::from_secs(30);

pub(crate) async fn run(options: &Run, store: &StoreArguments, json: bool) -> ExitCode {
    let output = Say { json, verbose: options.verbose };
    let mut stats = Facts::default();
    let report = match attempt(options, store, output, &mut stats).await {
        Ok(report) | Err(report) => report,
    };
    if json {
        let _ = writeln!(std::io::stderr(), "{}", object(&report, &stats, &options.keys));
    }
    finish(&report, output)
}

fn finish(report: &Ending, output: Say) -> ExitCode {
    if let Some(message) = &report.message
        && !report.is_told
        // With `-E 0`, a busy lock skips the run silently.
        && (report.outcome != Outcome::Busy || report.code != 0 || output.verbose)
    {
        output.line(message);
    }
    let interrupt = Signal::INT.as_raw();
    // PID 1 of a container has no parent shell, and the kernel does not let it kill itself with a signal.
    let may_die = std::process::id() != 1;
    if may_die && report.signal == Some(interrupt) && Terminal::is_in_front() {
        // A shell aborts its script after Ctrl-C only if the command was killed by SIGINT.
        let _ = signal_hook::low_level::emulate_default_handler(interrupt);
    }
    ExitCode::from(report.code)
}

/// Acquires the lock, runs the command and releases the lock. An error means that the command was not started.
async fn attempt(
    options: &Run,
    store: &StoreArguments,
    output: Say,
    stats: &mut Facts,
) -> Result<Ending, Ending> {
    // The program may be created while this run waits, so it is only checked early if a failed start would leave the
    // key reserved.
    let stays_reserved = options.min_hold.is_some() || options.once_per.is_some();
    if let Some(program) = options.command.first().filter(|_| stays_reserved) {
        refuse_missing(program)?;
    }
    nested::refuse_long(&options.keys)?;
    let mut signals = Signals::listen()?;
    let (locker, guard) = lock(options, store, &mut signals, output, stats).await?;
    let (held, acquired_at) = (guard.held(), Moment::now());
    let exit = hold(&held, options, store, &mut signals, output).await;
    if exit.as_ref().is_ok_and(Ended::is_success) {
        guard.mark_success();
    }
    let lost = give_back(&locker, guard, options, &mut signals, output).await;
    stats.held = Some(Moment::now().since(acquired_at));
    let Ended { status, lost: earlier_loss, is_stopped, .. } = exit.map_err(|error| {
        Ending::from(Failure { code: NOT_EXECUTABLE, text: format!("failed to start the command: {error}") })
    })?;
    let mut report = Ending::of_command(status);
    report.is_told = earlier_loss.is_some();
    if let Some(why) = earlier_loss.or(lost) {
        report.outcome = Outcome::Lost;
        report.message = Some(format!(
            "lost the lock on {}: {why}; another holder may have run concurrently",
            names(options)
        ));
        if is_stopped || report.code == 0 {
            report.code = LOST;
        }
    }
    Ok(report)
}

/// Connects and acquires the lock, both within `--wait`.
async fn lock(
    options: &Run,
    store: &StoreArguments,
    signals: &mut Signals,
    output: Say,
    stats: &mut Facts,
) -> Result<(Locker, Guard), Ending> {
    let started = Moment::now();
    let connected = signals.or(connect(store, options, output)).await;
    stats.waited = Moment::now().since(started);
    let locker = connected.map_err(Ending::interrupted)??.lock_delay(options.lock_delay);
    signals.or(nested::refuse(&locker, &options.keys)).await.map_err(Ending::interrupted)??;

    let acquired = acquire(&locker, options, started, signals, output).await;
    stats.waited = Moment::now().since(started);
    let guard = match acquired {
        Ok(guard) => guard,
        Err(failure) => return Err(not_locked(failure, &locker, options, stats, output).await),
    };
    let held = guard.held();
    stats.tokens = options.keys.iter().filter_map(|key| held.token_of(key)).map(FencingToken::get).collect();
    let location = place_of(&locker);
    output.detail(&format!(
        "acquired {} in {location} after {}, token {}",
        names(options),
        time(stats.waited),
        held.token()
    ));
    Ok((locker, guard))
}

/// Releases the lock. If the release reveals that the lock was lost, returns the reason.
async fn give_back(
    locker: &Locker,
    guard: Guard,
    options: &Run,
    signals: &mut Signals,
    output: Say,
) -> Option<String> {
    let (held, expiry) = (guard.held(), Moment::now() + guard.remaining());
    match guard.release().await {
        Ok(()) => output.detail(&format!("released {}", names(options))),
        Err(LockError::Lost { cause, .. }) => {
            if options.rerun_failed {
                // The release in the background records the outcome, unless another host has taken over.
                signals.or(is_settled(locker, UNDO)).await.ok();
            }
            return Some(supervise::why_lost(cause.to_string(), &held));
        }
        Err(error) => {
            let limit =
                Moment::now().until(expiry).min(if error.is_retryable() { RELEASE_RETRY } else { UNDO });
            output.detail(&format!("{error}; retrying for up to {}", time(limit)));
            // The library retries for as long as this process lives.
            if signals.or(is_settled(locker, limit)).await != Ok(true) {
                output.line(&format!(
                    "{error}\nIf the release did not reach the store, the lock expires within {}.",
                    time(Moment::now().until(expiry) + options.expires / 10)
                ));
            }
        }
    }
    None
}

async fn not_locked(failure: Unlocked, locker: &Locker, options: &Run, stats: &Facts, output: Say) -> Ending {
    match failure {
        Unlocked::Signal(signal) => Ending::interrupted(signal),
        Unlocked::Error(LockError::Busy { locked, holder: by, used_window, .. }) => {
            let key = locked.key();
            let text = if let Some(used) = used_window {
                let is_scheduled = matches!(options.once_per, Some(OncePer::Schedule(_)));
                if !is_scheduled && busy::is_near_boundary(&used) {
                    output.line(busy::NEAR_BOUNDARY);
                }
                busy::used_window(key, &used, is_scheduled)
            } else {
                let reason = busy::reason(locker, key, by.as_deref(), options.lock_delay).await;
                format!("{} is {reason}; waited {}", quoted(key), time(stats.waited))
            };
            Ending { holder: by, ..Ending::new(Outcome::Busy, options.conflict_exit_code, Some(text)) }
        }
        Unlocked::Error(error) => Failure::from(error).into(),
    }
}

fn names(options: &Run) -> String {
    options.keys.iter().map(|key| quoted(key)).collect::<Vec<_>>().join(", ")
}

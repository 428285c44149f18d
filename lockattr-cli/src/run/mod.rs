//! `lockattr run`: takes the lock, runs the command, gives the lock back.
//!
//! Invariant: the lock is given back after all processes of the job have ended, on every way out.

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
    let say = Say { json, verbose: options.verbose };
    let mut facts = Facts::default();
    let ending = match attempt(options, store, say, &mut facts).await {
        Ok(ending) | Err(ending) => ending,
    };
    if json {
        let _ = writeln!(std::io::stderr(), "{}", object(&ending, &facts, &options.keys));
    }
    finish(&ending, say)
}

fn finish(ending: &Ending, say: Say) -> ExitCode {
    if let Some(message) = &ending.message
        && !ending.is_told
        // A run that may be skipped is skipped without a word.
        && (ending.outcome != Outcome::Busy || ending.code != 0 || say.verbose)
    {
        say.line(message);
    }
    let interrupt = Signal::INT.as_raw();
    // The first process of a container has no shell around it, and the kernel does not let it die of a signal of its own.
    let may_die = std::process::id() != 1;
    if may_die && ending.signal == Some(interrupt) && Terminal::is_in_front() {
        // A shell ends its script after Ctrl-C only if it sees that its command died of that.
        let _ = signal_hook::low_level::emulate_default_handler(interrupt);
    }
    ExitCode::from(ending.code)
}

/// All steps in their order. An error means that the command was not started.
async fn attempt(
    options: &Run,
    store: &StoreArguments,
    say: Say,
    facts: &mut Facts,
) -> Result<Ending, Ending> {
    // Others may make the program while this run waits. But where the key stays taken after a run, there has to be one.
    let stays = options.min_hold.is_some() || options.once_per.is_some();
    if let Some(program) = options.command.first().filter(|_| stays) {
        refuse_missing(program)?;
    }
    nested::refuse_long(&options.keys)?;
    let mut signals = Signals::listen()?;
    let (locker, guard) = lock(options, store, &mut signals, say, facts).await?;
    let (held, taken) = (guard.held(), Moment::now());
    let ended = hold(&held, options, store, &mut signals, say).await;
    if ended.as_ref().is_ok_and(Ended::is_success) {
        guard.mark_success();
    }
    let lost = give_back(&locker, guard, options, &mut signals, say).await;
    facts.held = Some(Moment::now().since(taken));
    let Ended { status, lost: known, is_stopped, .. } = ended.map_err(|error| {
        Ending::from(Failure { code: NOT_EXECUTABLE, text: format!("failed to start the command: {error}") })
    })?;
    let mut ending = Ending::of_command(status);
    ending.is_told = known.is_some();
    if let Some(why) = known.or(lost) {
        ending.outcome = Outcome::Lost;
        ending.message = Some(format!(
            "lost the lock on {}: {why}; another holder may have run concurrently",
            names(options)
        ));
        if is_stopped || ending.code == 0 {
            ending.code = LOST;
        }
    }
    Ok(ending)
}

/// Connects and acquires the lock, both within `--wait`.
async fn lock(
    options: &Run,
    store: &StoreArguments,
    signals: &mut Signals,
    say: Say,
    facts: &mut Facts,
) -> Result<(Locker, Guard), Ending> {
    let asked = Moment::now();
    let connected = signals.or(connect(store, options, say)).await;
    facts.waited = Moment::now().since(asked);
    let locker = connected.map_err(Ending::interrupted)??.lock_delay(options.lock_delay);
    signals.or(nested::refuse(&locker, &options.keys)).await.map_err(Ending::interrupted)??;

    let acquired = acquire(&locker, options, asked, signals, say).await;
    facts.waited = Moment::now().since(asked);
    let guard = match acquired {
        Ok(guard) => guard,
        Err(unlocked) => return Err(not_locked(unlocked, &locker, options, facts, say).await),
    };
    let held = guard.held();
    facts.tokens = options.keys.iter().filter_map(|key| held.token_of(key)).map(FencingToken::get).collect();
    let place = place_of(&locker);
    say.detail(&format!(
        "acquired {} in {place} after {}, token {}",
        names(options),
        time(facts.waited),
        held.token()
    ));
    Ok((locker, guard))
}

/// Gives the lock back. The answer is why it was lost, if that shows only now.
async fn give_back(
    locker: &Locker,
    guard: Guard,
    options: &Run,
    signals: &mut Signals,
    say: Say,
) -> Option<String> {
    let (held, expiry) = (guard.held(), Moment::now() + guard.remaining());
    match guard.release().await {
        Ok(()) => say.detail(&format!("released {}", names(options))),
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
            say.detail(&format!("{error}; retrying for up to {}", time(limit)));
            // The library retries for as long as this process lives.
            if signals.or(is_settled(locker, limit)).await != Ok(true) {
                say.line(&format!(
                    "{error}\nIf the release did not reach the store, the lock expires within {}.",
                    time(Moment::now().until(expiry) + options.expires / 10)
                ));
            }
        }
    }
    None
}

async fn not_locked(unlocked: Unlocked, locker: &Locker, options: &Run, facts: &Facts, say: Say) -> Ending {
    match unlocked {
        Unlocked::Signal(signal) => Ending::interrupted(signal),
        Unlocked::Error(LockError::Busy { locked, holder: by, used_window, .. }) => {
            let key = locked.key();
            let text = if let Some(used) = used_window {
                let is_scheduled = matches!(options.once_per, Some(OncePer::Schedule(_)));
                if !is_scheduled && busy::is_near_boundary(&used) {
                    say.line(busy::NEAR_BOUNDARY);
                }
                busy::used_window(key, &used, is_scheduled)
            } else {
                let reason = busy::reason(locker, key, by.as_deref(), options.lock_delay).await;
                format!("{} is {reason}; waited {}", quoted(key), time(facts.waited))
            };
            Ending { holder: by, ..Ending::new(Outcome::Busy, options.conflict_exit_code, Some(text)) }
        }
        Unlocked::Error(error) => Failure::from(error).into(),
    }
}

fn names(options: &Run) -> String {
    options.keys.iter().map(|key| quoted(key)).collect::<Vec<_>>().join(", ")
}

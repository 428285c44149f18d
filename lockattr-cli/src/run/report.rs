//! The output of `run`: human-readable lines while it runs, or one JSON object at the end.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use lockattr::lease::Holder;
use rustix::process::{Signal, WaitStatus};
use serde_json::json;

use crate::exit::{BY_SIGNAL, Failure, complain};
use crate::text::{milliseconds, person};

/// How long to wait for a write to the terminal.
const PATIENCE: Duration = Duration::from_secs(1);

/// Prints messages according to `--json` and `--verbose`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Say {
    pub(super) json: bool,
    pub(super) verbose: bool,
}

impl Say {
    /// Whether human-readable messages are printed.
    pub(super) fn is_plain(self) -> bool {
        !self.json
    }

    /// Prints a line to stderr, except with `--json`.
    pub(super) fn line(self, text: &str) {
        if !self.is_plain() {
            return;
        }
        let line = text.to_owned();
        patiently(move || complain(&line));
    }

    /// Prints a line only with `--verbose`.
    pub(super) fn detail(self, text: &str) {
        if self.verbose {
            self.line(text);
        }
    }
}

/// Runs `write` on another thread and waits briefly for it. After Ctrl-S a terminal blocks writes, which must not delay
/// the release.
pub(super) fn patiently(write: impl Fn() + Clone + Send + 'static) {
    let (done, is_done) = mpsc::channel::<()>();
    let write_inline = write.clone();
    let spawned = thread::Builder::new().spawn(move || {
        write();
        drop(done);
    });
    match spawned {
        Ok(_) => drop(is_done.recv_timeout(PATIENCE)),
        // No thread could be spawned.
        Err(_) => write_inline(),
    }
}

/// The result of a run.
#[derive(Debug)]
pub(super) struct Ending {
    pub(super) outcome: Outcome,
    pub(super) code: u8,
    pub(super) signal: Option<i32>,
    /// The holder that blocked this run.
    pub(super) holder: Option<Arc<Holder>>,
    pub(super) message: Option<String>,
    /// Whether the message has already been printed.
    pub(super) is_told: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The command exited, and the lock was held throughout.
    Ended,
    /// Another holder has the lock; the command was not started.
    Busy,
    /// The lock was lost while the command ran.
    Lost,
    /// A signal interrupted the wait; the command was not started.
    Interrupted,
    /// Another error prevented the command from starting.
    Failed,
}

impl Outcome {
    const fn name(self) -> &'static str {
        match self {
            Self::Ended => "ended",
            Self::Busy => "busy",
            Self::Lost => "lost",
            Self::Interrupted => "interrupted",
            Self::Failed => "failed",
        }
    }
}

impl Ending {
    pub(super) fn new(outcome: Outcome, code: u8, message: Option<String>) -> Self {
        Self { outcome, code, signal: None, holder: None, message, is_told: false }
    }

    pub(super) fn of_command(status: WaitStatus) -> Self {
        let signal = status.terminating_signal();
        let code = signal
            .map_or_else(|| status.exit_status().unwrap_or_default(), |signal| i32::from(BY_SIGNAL) + signal);
        Self { signal, ..Self::new(Outcome::Ended, u8::try_from(code).unwrap_or(u8::MAX), None) }
    }

    pub(super) fn interrupted(by: Signal) -> Self {
        let code = u8::try_from(by.as_raw()).map_or(u8::MAX, |signal| BY_SIGNAL + signal);
        Self { signal: Some(by.as_raw()), ..Self::new(Outcome::Interrupted, code, None) }
    }
}

impl From<Failure> for Ending {
    fn from(failure: Failure) -> Self {
        Self::new(Outcome::Failed, failure.code, Some(failure.text))
    }
}

/// The lock's tokens and timings, reported for every outcome.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) tokens: Vec<u64>,
    pub(super) waited: Duration,
    pub(super) held: Option<Duration>,
}

/// The JSON object that `--json` prints.
pub(super) fn object(report: &Ending, stats: &Facts, keys: &[String]) -> String {
    json!({
        "outcome": report.outcome.name(),
        "code": report.code,
        "signal": report.signal,
        "keys": keys,
        "tokens": stats.tokens,
        "waited_ms": milliseconds(stats.waited),
        "held_ms": stats.held.map(milliseconds),
        "holder": report.holder.as_deref().map(person),
        "message": report.message,
    })
    .to_string()
}

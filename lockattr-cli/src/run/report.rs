//! The output of `run`: human-readable lines while it runs, or one JSON object at the end.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use lockattr::lease::Holder;
use rustix::process::{Signal, WaitStatus};
use serde_json::json;

use crate::exit::{Failure, SIGNAL_EXIT_BASE, print_stderr};
use crate::format::duration_to_json_millis;

/// How long to wait for a write to the terminal.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints messages according to `--json` and `--verbose`.
#[derive(Clone, Copy, Debug)]
pub(super) struct MessagePrinter {
    pub(super) json: bool,
    pub(super) verbose: bool,
}

impl MessagePrinter {
    /// Whether human-readable messages are printed.
    pub(super) fn is_human_readable(self) -> bool {
        !self.json
    }

    /// Prints progress, or what the JSON report says too. Anything else needs [`print_warning`].
    pub(super) fn print_unless_json(self, text: &str) {
        if !self.is_human_readable() {
            return;
        }
        let line = text.to_owned();
        write_with_timeout(move || print_stderr(&line));
    }

    /// Prints a line only with `--verbose`.
    pub(super) fn print_verbose(self, text: &str) {
        if self.verbose {
            self.print_unless_json(text);
        }
    }
}

/// Prints a warning, even with `--json`.
pub(super) fn print_warning(text: &str) {
    let line = format!("warning: {text}");
    write_with_timeout(move || print_stderr(&line));
}

/// Runs `write` on another thread and waits briefly for it. After Ctrl-S a terminal blocks writes, which must not delay
/// the release.
pub(super) fn write_with_timeout(write: impl Fn() + Clone + Send + 'static) {
    let (done, is_done) = mpsc::channel::<()>();
    let write_inline = write.clone();
    let spawned = thread::Builder::new().spawn(move || {
        write();
        drop(done);
    });
    match spawned {
        Ok(_) => drop(is_done.recv_timeout(WRITE_TIMEOUT)),
        // No thread could be spawned.
        Err(_) => write_inline(),
    }
}

/// The result of a run.
#[derive(Debug)]
pub(super) struct RunReport {
    pub(super) outcome: RunOutcome,
    pub(super) code: u8,
    pub(super) signal: Option<i32>,
    /// The holder that blocked this run.
    pub(super) holder: Option<Arc<Holder>>,
    /// Whether the run was skipped because the store shows that its work is done.
    pub(super) is_done: bool,
    pub(super) message: Option<String>,
    /// Whether the message has already been printed.
    pub(super) is_message_printed: bool,
    /// `None` unless a `job` or a `--rerun-failed` run succeeded.
    pub(super) is_success_recorded: Option<bool>,
    pub(super) were_children_terminated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RunOutcome {
    /// The command exited, and the lock was held throughout.
    Exited,
    /// Another holder has the lock; the command was not started.
    Busy,
    /// The lock was lost, or reached `--max-hold`, while the command ran.
    Lost,
    /// A signal interrupted the wait; the command was not started.
    Interrupted,
    /// Another error prevented the command from starting.
    Failed,
}

impl RunOutcome {
    const fn json_name(self) -> &'static str {
        match self {
            Self::Exited => "ended",
            Self::Busy => "busy",
            Self::Lost => "lost",
            Self::Interrupted => "interrupted",
            Self::Failed => "failed",
        }
    }
}

impl RunReport {
    pub(super) fn new(outcome: RunOutcome, code: u8, message: Option<String>) -> Self {
        Self {
            outcome,
            code,
            signal: None,
            holder: None,
            is_done: false,
            message,
            is_message_printed: false,
            is_success_recorded: None,
            were_children_terminated: false,
        }
    }

    pub(super) fn from_exit_status(status: WaitStatus) -> Self {
        let signal = status.terminating_signal();
        let code = signal.map_or_else(
            || status.exit_status().unwrap_or_default(),
            |signal| i32::from(SIGNAL_EXIT_BASE) + signal,
        );
        Self { signal, ..Self::new(RunOutcome::Exited, u8::try_from(code).unwrap_or(u8::MAX), None) }
    }

    pub(super) fn interrupted(by: Signal) -> Self {
        let code = u8::try_from(by.as_raw()).map_or(u8::MAX, |signal| SIGNAL_EXIT_BASE + signal);
        Self { signal: Some(by.as_raw()), ..Self::new(RunOutcome::Interrupted, code, None) }
    }
}

impl From<Failure> for RunReport {
    fn from(failure: Failure) -> Self {
        Self::new(RunOutcome::Failed, failure.code, Some(failure.message))
    }
}

/// The lock's tokens and timings, reported for every outcome.
#[derive(Debug, Default)]
pub(super) struct RunStats {
    pub(super) tokens: Vec<u64>,
    pub(super) waited: Duration,
    pub(super) held: Option<Duration>,
}

/// The JSON object that `--json` prints.
pub(super) fn report_json(report: &RunReport, stats: &RunStats, keys: &[String]) -> String {
    json!({
        "outcome": report.outcome.json_name(),
        "code": report.code,
        "signal": report.signal,
        "keys": keys,
        "tokens": stats.tokens,
        "waited_ms": duration_to_json_millis(stats.waited),
        "held_ms": stats.held.map(duration_to_json_millis),
        "holder": report.holder.as_deref(),
        "done": report.is_done,
        "message": report.message,
        "success_recorded": report.is_success_recorded,
        "children_terminated": report.were_children_terminated,
    })
    .to_string()
}

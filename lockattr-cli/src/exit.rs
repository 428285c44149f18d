//! How the command ends: exit codes, and where its texts go.
//!
//! Invariant: busy, lost, wrong use and a store that fails have codes of their own. A reader that has gone ends
//! nothing: no text is worth a panic.

use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::error::ErrorKind;
use lockattr::LockError;

use crate::address::without_urls;

/// Others have the lock.
pub(crate) const BUSY: u8 = 1;
/// Wrong options, a wrong key, a wrong URL: `EX_USAGE` of sysexits(3).
pub(crate) const USAGE: u8 = 64;
/// The store cannot be reached, or fails: `EX_UNAVAILABLE`.
pub(crate) const UNAVAILABLE: u8 = 69;
/// `EX_SOFTWARE`: this program or its machine.
pub(crate) const BROKEN: u8 = 70;
/// The lock was lost: `EX_TEMPFAIL`.
pub(crate) const LOST: u8 = 75;
/// The same code as in shells.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The same code as in shells.
pub(crate) const NOT_FOUND: u8 = 127;
/// Shells add this to the number of the signal that ended a process.
pub(crate) const BY_SIGNAL: u8 = 128;

/// An error, as a sentence and an exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) code: u8,
    pub(crate) text: String,
}

impl Failure {
    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self { code: USAGE, text: text.into() }
    }

    pub(crate) fn unavailable(text: impl Into<String>) -> Self {
        Self { code: UNAVAILABLE, text: text.into() }
    }

    pub(crate) fn broken(text: impl Into<String>) -> Self {
        Self { code: BROKEN, text: text.into() }
    }

    pub(crate) fn tell(&self) -> ExitCode {
        complain(&self.text);
        ExitCode::from(self.code)
    }
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        let code = match error {
            LockError::Busy { .. } | LockError::QueueFull { .. } => BUSY,
            LockError::Lost { .. } => LOST,
            LockError::Store { .. } => UNAVAILABLE,
            LockError::Setup { .. }
            | LockError::InvalidKey { .. }
            | LockError::InvalidTicket { .. }
            | LockError::InvalidOptions { .. }
            | LockError::Unsupported { .. }
            | LockError::WouldDeadlock { .. } => USAGE,
            _ => BROKEN,
        };
        let mut text = error.to_string();
        if code == UNAVAILABLE && text.contains("lockattr_migrate=true") {
            text.push_str("\nRun `lockattr migrate` to create the table.");
        }
        if code == USAGE
            && let Some((problem, rest)) = text.split_once(" the Cargo feature `")
            && let Some((feature, _)) = rest.split_once(['-', '`'])
        {
            // The CLI has one feature per store, which includes TLS.
            text = format!("{problem} a store that this build lacks; install with `--features {feature}`");
        }
        Self { code, text }
    }
}

/// The result of a command: its text for standard output, and its exit code.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) text: String,
    pub(crate) code: u8,
}

impl From<String> for Answer {
    fn from(text: String) -> Self {
        Self { text, code: 0 }
    }
}

impl Answer {
    pub(crate) fn tell(&self) -> ExitCode {
        match print(&self.text) {
            Ok(()) => ExitCode::from(self.code),
            Err(failure) => failure.tell(),
        }
    }
}

/// Writes to standard output, with colours only on a terminal that wants them.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    if text.is_empty() {
        return Ok(());
    }
    let mut stdout = anstream::stdout();
    match writeln!(stdout, "{}", text.trim_end()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::broken(format!("failed to write to stdout: {error}")))
        }
        _ => Ok(()),
    }
}

/// Writes a line to standard error, after the name of this program.
pub(crate) fn complain(text: &str) {
    let _ = writeln!(anstream::stderr(), "lockattr: {text}");
}

/// Shows the answer of the arguments' parser: help, the version, or an error.
pub(crate) fn of_arguments(error: &clap::Error) -> ExitCode {
    let text = error.render().ansi().to_string();
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return Answer::from(text).tell();
    }
    let text = match error.kind() {
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => text,
        // A URL in the wrong place is still a secret.
        _ => without_urls(&text),
    };
    let _ = write!(anstream::stderr(), "{text}");
    ExitCode::from(USAGE)
}

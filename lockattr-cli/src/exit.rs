//! Exit codes, and printing to stdout and stderr.
//!
//! Invariant: a busy lock, a lost lock, a usage error and a store failure have distinct codes. A closed pipe never
//! causes a panic or an early exit.

use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::error::ErrorKind;
use lockattr::LockError;

use crate::store_url::redact_urls;

/// Another holder has the lock.
pub(crate) const BUSY: u8 = 1;
/// Invalid options, key or URL: `EX_USAGE` in sysexits(3).
pub(crate) const USAGE: u8 = 64;
/// The store is unreachable or failed: `EX_UNAVAILABLE`.
pub(crate) const UNAVAILABLE: u8 = 69;
/// An internal or operating system error: `EX_SOFTWARE`.
pub(crate) const INTERNAL_ERROR: u8 = 70;
/// The lock was lost: `EX_TEMPFAIL`.
pub(crate) const LOST: u8 = 75;
/// The command exists but could not be executed. Shells use the same exit code.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The command was not found. Shells use the same exit code.
pub(crate) const NOT_FOUND: u8 = 127;
/// Shells add this to the number of the signal that terminated a process.
pub(crate) const SIGNAL_EXIT_BASE: u8 = 128;

/// An error message and its exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) code: u8,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self { code: USAGE, message: text.into() }
    }

    pub(crate) fn unavailable(text: impl Into<String>) -> Self {
        Self { code: UNAVAILABLE, message: text.into() }
    }

    pub(crate) fn internal(text: impl Into<String>) -> Self {
        Self { code: INTERNAL_ERROR, message: text.into() }
    }

    pub(crate) fn print_to_exit_code(&self) -> ExitCode {
        print_stderr(&self.message);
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
            _ => INTERNAL_ERROR,
        };

        let mut text = error.to_string();
        if matches!(&error, LockError::Store { source, .. } if source.needs_migration()) {
            text.push_str("\nRun `lockattr migrate` to create it, with the same URL.");
        }

        Self { code, message: text }
    }
}

/// The result of a subcommand: its text for stdout, and its exit code.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) text: String,
    pub(crate) code: u8,
}

impl From<String> for CommandOutput {
    fn from(text: String) -> Self {
        Self { text, code: 0 }
    }
}

impl CommandOutput {
    pub(crate) fn print_to_exit_code(&self) -> ExitCode {
        match print_stdout(&self.text) {
            Ok(()) => ExitCode::from(self.code),
            Err(failure) => failure.print_to_exit_code(),
        }
    }
}

/// Writes to stdout, with colours only on a terminal that has them enabled.
pub(crate) fn print_stdout(text: &str) -> Result<(), Failure> {
    if text.is_empty() {
        return Ok(());
    }
    let mut stdout = anstream::stdout();
    match writeln!(stdout, "{}", text.trim_end()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::internal(format!("failed to write to stdout: {error}")))
        }
        _ => Ok(()),
    }
}

/// Writes a line to stderr, prefixed with the program's name.
pub(crate) fn print_stderr(text: &str) {
    // Stderr is unbuffered, so `writeln!` would write in pieces, between which another process can write.
    let _ = anstream::stderr().write_all(format!("lockattr: {text}\n").as_bytes());
}

/// Prints what clap returned instead of arguments: help, the version, or an error.
pub(crate) fn print_clap_help_or_error(error: &clap::Error) -> ExitCode {
    let text = error.render().ansi().to_string();
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return CommandOutput::from(text).print_to_exit_code();
    }
    let text = match error.kind() {
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => text,
        // The error may quote an argument, which could be a URL with a password.
        _ => redact_urls(&text),
    };
    let _ = write!(anstream::stderr(), "{text}");
    ExitCode::from(USAGE)
}

//! The last steps before the command: this program, started by `lockattr run` as its child, becomes it.
//!
//! Invariant: on Linux the kernel kills the command when `lockattr run` dies, also if that happened before this process asked for it.

use std::env;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{Pid, getpgrp, getppid};

use super::terminal::Terminal;
use crate::args::ChildArguments;
use crate::exit::{Failure, NOT_EXECUTABLE, NOT_FOUND, complain};

/// Returns only if the command cannot be executed.
pub(crate) fn become_command(child: &ChildArguments) -> ExitCode {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
    {
        complain(&format!("the command was not started: failed to set its parent-death signal: {error}"));
        return ExitCode::from(NOT_EXECUTABLE);
    }
    // That signal does not come for a parent that is dead already.
    if getppid().map(Pid::as_raw_pid) != Some(child.parent) {
        return ExitCode::from(NOT_EXECUTABLE);
    }
    if child.terminal
        && let Some(terminal) = Terminal::find()
    {
        terminal.give(getpgrp());
    }
    let Some((program, arguments)) = child.command.split_first() else { return ExitCode::from(NOT_FOUND) };
    let error = Command::new(program).args(arguments).exec();
    complain(&format!("{}: {error}", program.display()));
    ExitCode::from(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE })
}

/// Refuses a program that is not there, before the lock is taken.
pub(super) fn refuse_missing(program: &OsStr) -> Result<(), Failure> {
    let places: Vec<PathBuf> = if program.as_bytes().contains(&b'/') {
        vec![program.into()]
    } else {
        let Some(path) = env::var_os("PATH") else { return Ok(()) };
        env::split_paths(&path).map(|directory| directory.join(program)).collect()
    };
    let runs = |place: &Path| place.is_file() && access(place, Access::EXEC_OK).is_ok();
    let (code, error) = if places.iter().any(|place| runs(place)) {
        return Ok(());
    } else if places.iter().any(|place| place.exists()) {
        (NOT_EXECUTABLE, Errno::ACCESS)
    } else {
        (NOT_FOUND, Errno::NOENT)
    };
    Err(Failure { code, text: format!("{}: {}", program.display(), io::Error::from(error)) })
}

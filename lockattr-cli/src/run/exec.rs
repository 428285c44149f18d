//! The hidden `child` subcommand: `lockattr run` spawns it, and it execs the user's command.
//!
//! Invariant: on Linux the command is killed when `lockattr run` dies, even if that happens before the parent-death
//! signal is set.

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
use crate::exit::{Failure, NOT_EXECUTABLE, NOT_FOUND, print_stderr};

/// Replaces this process with the user's command. Returns only if the command cannot be executed.
pub(crate) fn exec_command(child: &ChildArguments) -> ExitCode {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
    {
        print_stderr(&format!("the command was not started: failed to set its parent-death signal: {error}"));
        return ExitCode::from(NOT_EXECUTABLE);
    }
    // If the parent died before the parent-death signal was set, that signal will never arrive, so exit now.
    if getppid().map(Pid::as_raw_pid) != Some(child.parent) {
        return ExitCode::from(NOT_EXECUTABLE);
    }
    if child.terminal
        && let Some(terminal) = Terminal::open()
    {
        terminal.set_foreground(getpgrp());
    }
    let Some((program, arguments)) = child.command.split_first() else { return ExitCode::from(NOT_FOUND) };
    let error = Command::new(program).args(arguments).exec();
    print_stderr(&format!("{}: {error}", program.display()));
    ExitCode::from(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE })
}

/// Fails if the program is missing or not executable. Called before the lock is acquired.
pub(super) fn check_executable(program: &OsStr) -> Result<(), Failure> {
    let candidates: Vec<PathBuf> = if program.as_bytes().contains(&b'/') {
        vec![program.into()]
    } else {
        let Some(path) = env::var_os("PATH") else { return Ok(()) };
        env::split_paths(&path).map(|directory| directory.join(program)).collect()
    };
    let is_executable = |candidate: &Path| candidate.is_file() && access(candidate, Access::EXEC_OK).is_ok();
    let (code, error) = if candidates.iter().any(|candidate| is_executable(candidate)) {
        return Ok(());
    } else if candidates.iter().any(|candidate| candidate.exists()) {
        (NOT_EXECUTABLE, Errno::ACCESS)
    } else {
        (NOT_FOUND, Errno::NOENT)
    };
    Err(Failure { code, message: format!("{}: {}", program.display(), io::Error::from(error)) })
}

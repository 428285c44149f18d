//! Some servers do not start as root. If this process is root, they run as an unprivileged user.

use std::os::unix::fs::chown;
use std::path::Path;
use std::process::Command;

use super::Failure;

/// Debian's `nobody`, because a test machine may have no user for the server.
const NOBODY: u32 = 65534;

pub(super) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// A command that runs as `nobody` if this process is root.
pub(super) fn as_nobody(program: &Path) -> Command {
    if !is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
    command.args(["--clear-groups", "--"]).arg(program);
    command
}

/// Lets `nobody` write to the directory, if this process is root.
pub(super) fn chown_to_nobody(directory: &Path) -> Result<(), Failure> {
    if is_root() {
        chown(directory, Some(NOBODY), Some(NOBODY))?;
    }
    Ok(())
}

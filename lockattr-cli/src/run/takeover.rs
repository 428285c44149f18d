//! Lets the next run on this machine take over the lock of a killed run.
//!
//! Invariant: the watchdog and the command inherit the file lock that prevents a takeover, or the command does not
//! start.

use std::io;
use std::os::fd::{OwnedFd, RawFd};

use lockattr::Locker;
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};

use crate::args::RunArguments;

/// Far from the descriptors that scripts name, and below 64, beyond which Linux pauses to grow the descriptor table.
const PREFERRED_DESCRIPTOR: RawFd = 50;
/// POSIX reserves the descriptors below this one for shell scripts.
const LOWEST_DESCRIPTOR: RawFd = 10;

pub(super) fn configure_takeover(locker: Locker, options: &RunArguments) -> Locker {
    match &options.takeover_dir {
        Some(directory) => locker.takeover_dir(directory),
        None if options.no_takeover => locker.without_takeover(),
        None => locker.takeover_by_default(),
    }
}

/// Returns a descriptor of the takeover lock. Every process that is spawned while it is open inherits the lock.
pub(super) fn inheritable_takeover_lock(locker: &Locker) -> io::Result<Option<OwnedFd>> {
    let Some(file) = locker.share_takeover_lock()? else { return Ok(None) };
    // The preferred number may exceed the limit on open files.
    let descriptor = fcntl_dupfd_cloexec(&file, PREFERRED_DESCRIPTOR)
        .or_else(|_| fcntl_dupfd_cloexec(&file, LOWEST_DESCRIPTOR))?;
    fcntl_setfd(&descriptor, FdFlags::empty())?;
    Ok(Some(descriptor))
}

//! The controlling terminal. Only its foreground process group can read from it and receives Ctrl-C and Ctrl-Z.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use rustix::process::{self, Pid, getpgrp, kill_current_process_group};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

/// How long a signal may take to stop all threads of this process.
const STOP_SIGNAL_DELIVERY_DELAY: Duration = Duration::from_millis(20);

/// The controlling terminal of this session.
#[derive(Debug)]
pub(crate) struct Terminal(File);

impl Terminal {
    /// Returns `None` for a process without a terminal, such as a cron job.
    pub(crate) fn open() -> Option<Self> {
        File::options().read(true).write(true).open("/dev/tty").ok().map(Self)
    }

    /// Whether this process has a terminal and is in its foreground.
    pub(crate) fn process_is_in_foreground() -> bool {
        Self::open().is_some_and(|terminal| terminal.is_own_group_in_foreground())
    }

    pub(crate) fn is_foreground_group(&self, group: Pid) -> bool {
        tcgetpgrp(&self.0).is_ok_and(|foreground| foreground == group)
    }

    /// Whether this process's group is in the foreground.
    pub(crate) fn is_own_group_in_foreground(&self) -> bool {
        self.is_foreground_group(getpgrp())
    }

    /// Moves a process group of this session to the foreground.
    pub(crate) fn set_foreground(&self, group: Pid) {
        // `tcsetpgrp` stops a background caller with SIGTTOU, unless that signal is blocked.
        let mut sigttou = SigSet::empty();
        sigttou.add(Signal::SIGTTOU);
        let is_blocked = sigttou.thread_block().is_ok();
        // On failure, the command still runs without the terminal.
        let _ = tcsetpgrp(&self.0, group);
        if is_blocked {
            let _ = sigttou.thread_unblock();
        }
    }
}

/// Stops this process's group with `signal`, until a shell resumes it. Returns `false` if it was not stopped: the
/// kernel does not stop an orphaned group, which no shell could resume.
pub(super) async fn try_suspend_own_group(signal: process::Signal) -> bool {
    let resumed = Arc::new(AtomicBool::new(false));
    let handler = signal_hook::flag::register(process::Signal::CONT.as_raw(), Arc::clone(&resumed));
    let _ = kill_current_process_group(signal);
    // The signal may take a moment to stop this thread as well.
    tokio::time::sleep(STOP_SIGNAL_DELIVERY_DELAY).await;
    !handler.is_ok_and(signal_hook::low_level::unregister) || resumed.load(Ordering::Relaxed)
}

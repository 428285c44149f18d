//! The command as a process, and the group of processes that it leads.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;
use std::{fs, io, thread};

use lockattr::Moment;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, kill_process_group, test_kill_process_group, wait, waitpgid,
    waitpid,
};
use tokio::sync::{mpsc, oneshot};

/// The command and all that it has started, unless they made groups of their own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group(pub(crate) Pid);

impl Group {
    /// Sends the signal to all of them. An error says that it reached none, though there are some.
    pub(crate) fn send(self, signal: Signal) -> io::Result<()> {
        match kill_process_group(self.0, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the command itself is stopped at this moment. `true` where that cannot be seen.
    pub(crate) fn is_stopped(self) -> bool {
        match fs::read_to_string(format!("/proc/{}/stat", self.0.as_raw_pid())) {
            Ok(status) => status.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['T', 't'])),
            Err(_) => !cfg!(target_os = "linux"),
        }
    }

    /// Whether all have ended, and nothing is left of them.
    pub(crate) fn is_collected(self) -> bool {
        // The first process of a container inherits those whose parents have gone, and has to collect them.
        while let Ok(Some(_)) = waitpgid(self.0, WaitOptions::NOHANG) {}
        test_kill_process_group(self.0) == Err(Errno::SRCH)
    }
}

/// A change in the state of the command itself.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// It was stopped, as by Ctrl-Z, and may go on.
    Stopped(i32),
    Ended(WaitStatus),
}

/// The running command.
#[derive(Debug)]
pub(crate) struct Child {
    pub(crate) group: Group,
    events: mpsc::UnboundedReceiver<Event>,
}

impl Child {
    /// Starts `command` as the leader of a group of its own.
    ///
    /// The kernel takes the end of the thread that starts a process for the death of its parent, so that thread goes on
    /// until the process has ended.
    pub(crate) async fn start(mut command: Command) -> io::Result<Self> {
        let (tell_start, started) = oneshot::channel();
        let (tell, events) = mpsc::unbounded_channel();
        thread::Builder::new().name("command".to_owned()).spawn(move || {
            let pid = match command.process_group(0).spawn() {
                Ok(child) => Pid::from_child(&child),
                Err(error) => return drop(tell_start.send(Err(error))),
            };
            let _ = tell_start.send(Ok(pid));
            // The first process of a container gets all whose parents have gone, and has to collect them.
            let is_first = std::process::id() == 1;
            loop {
                let changed = if is_first {
                    wait(WaitOptions::UNTRACED)
                } else {
                    waitpid(Some(pid), WaitOptions::UNTRACED)
                };
                let status = match changed {
                    Ok(Some((of, status))) if of == pid => status,
                    Err(Errno::CHILD) => return,
                    _ => continue,
                };
                let event = status.stopping_signal().map_or(Event::Ended(status), Event::Stopped);
                // The receiver may be gone. This thread has to stay all the same.
                let _ = tell.send(event);
                if matches!(event, Event::Ended(_)) {
                    return;
                }
            }
        })?;
        let pid = started.await.map_err(io::Error::other)??;
        Ok(Self { group: Group(pid), events })
    }

    /// The next thing that happens to it; for ever pending once it has ended.
    pub(crate) async fn next(&mut self) -> Event {
        match self.events.recv().await {
            Some(event) => event,
            None => std::future::pending().await,
        }
    }
}

/// How long until `at`.
pub(crate) fn until(at: Moment) -> Duration {
    Moment::now().until(at)
}

//! The events of a run as JSON lines, in one file for each client, one for the coordinator and one for the monitor.
//!
//! Invariant: every time is in nanoseconds of the boot-time clock, which all processes of a machine share, so times
//! from different files are comparable. Each line is a single write. After a kill the last line may be missing or
//! incomplete, and is then skipped.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use lockattr::store::custom::Moment;
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::mode::LockMode;

/// The current time in nanoseconds.
pub(crate) fn now() -> u64 {
    Moment::now().as_nanos()
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event {
    /// A client has started.
    Started {
        pid: u32,
        at: u64,
    },
    /// A call for these keys begins.
    Ask {
        op: u64,
        at: u64,
        keys: Vec<String>,
        way: String,
        share: LockMode,
    },
    /// The body has started. It called `is_held` between `from` and `to`, and considers the lock valid until `until`.
    Got {
        op: u64,
        from: u64,
        to: u64,
        held: bool,
        until: u64,
        tokens: Vec<(String, u64)>,
    },
    /// A renewal extended the lock's validity.
    Until {
        op: u64,
        until: u64,
    },
    /// The body has ended, and has no effects after this. Written before the lock is released.
    Left {
        op: u64,
        at: u64,
        finished: bool,
        blocking: bool,
    },
    /// The call has returned or was dropped.
    End {
        op: u64,
        at: u64,
        outcome: Outcome,
    },
    /// The client did not run between these times.
    Stall {
        from: u64,
        to: u64,
    },
    /// The client has shut its locker down, and this many locks were still held.
    Closed {
        at: u64,
        held: usize,
    },
    /// The client itself detected a violation.
    Wrong {
        text: String,
    },
    /// The client with this process id was killed, stopped or continued. The signal was sent between the two times.
    Killed {
        pid: u32,
        from: u64,
        to: u64,
    },
    Stopped {
        pid: u32,
        from: u64,
        to: u64,
    },
    Continued {
        pid: u32,
        at: u64,
    },
    /// A fault was injected into the store or the network.
    Disturbed {
        how: String,
        from: u64,
        to: u64,
    },
    /// A rival got this key after a crash, although its lease had not expired.
    Forgotten {
        key: String,
    },
    /// The store listed this key as held.
    Seen {
        from: u64,
        to: u64,
        key: String,
        token: u64,
        pid: u32,
    },
    /// The store listed this key as shared by these processes.
    SeenShared {
        from: u64,
        to: u64,
        key: String,
        pids: Vec<u32>,
    },
    /// The final pass of a job row called this key. If it was not granted, the store considers the job done.
    FinalCall {
        key: String,
        was_granted: bool,
    },
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "how", rename_all = "snake_case")]
pub(crate) enum Outcome {
    Done,
    Busy,
    Lost {
        cause: String,
    },
    Store {
        text: String,
    },
    ShuttingDown,
    /// The client dropped the call's future.
    Cut,
    /// The call's body panicked on purpose.
    Panicked,
    /// The call ended in any other way.
    Undeclared {
        text: String,
    },
}

/// A file of events.
#[derive(Debug)]
pub(crate) struct History(Mutex<File>);

impl History {
    pub(crate) fn create(path: &Path) -> Result<Self, Failure> {
        Ok(Self(Mutex::new(File::create(path)?)))
    }

    pub(crate) fn write(&self, event: &Event) {
        let Ok(mut line) = serde_json::to_vec(event) else { return };
        line.push(b'\n');
        let mut file = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if file.write_all(&line).is_err() {
            // The checker cannot verify a process without its history.
            std::process::exit(3);
        }
    }
}

/// Reads the events of a file, skipping an incomplete last line.
pub(crate) fn read(path: &Path) -> Result<VecDeque<Event>, Failure> {
    let text = fs::read_to_string(path)?;
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    whole
        .lines()
        .map(|line| {
            serde_json::from_str(line).map_err(|error| format!("{}: {error}: {line}", path.display()).into())
        })
        .collect()
}

//! A second process that ends the command where `lockattr run` cannot: because that was killed, or was stopped for
//! longer than its lease.
//!
//! Invariant: it hears of each renewal, and kills only after `lockattr run` should have done so. What ends `lockattr run`,
//! by its name or with a signal to all of a service, does not end this process.

use std::io::{BufRead as _, Write as _, stdin};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, io, thread};

use lockattr::Moment;
use nix::sys::signal::SigSet;
use rustix::process::{Pid, Signal};

use super::child::{Group, until};
use super::job::Job;
use crate::address::this_program;

/// Timers stand still while the machine sleeps, so the clock is looked at this often.
const LOOK: Duration = Duration::from_secs(1);
/// What the process is called, so that `pkill -9 lockattr` leaves it to do its work. Linux keeps 15 bytes.
const NAME: &str = "lock-watchdog";

/// The watching process, from the side of `lockattr run`.
#[derive(Debug)]
pub(crate) struct Watchdog(Child);

impl Watchdog {
    pub(crate) fn start() -> io::Result<Self> {
        let mut command = Command::new(this_program().map_err(|failure| io::Error::other(failure.text))?);
        command.arg0(NAME).arg("watchdog").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }

    /// The job is to be dead by `at`, unless another moment is told before.
    pub(super) fn expect(&mut self, job: &Job, at: Moment) {
        if let Some(orders) = &mut self.0.stdin {
            // A killed watchdog matters only if this process is killed as well.
            let _ = orders.write_all(
                format!("{} {} {}\n", job.group.0.as_raw_pid(), job.tag, at.as_nanos()).as_bytes(),
            );
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The watching process itself. Its input ends when `lockattr run` has died.
pub(crate) fn watch() -> ExitCode {
    // The end of its input ends it, and SIGKILL. All threads inherit this.
    let _ = SigSet::all().thread_block();
    // Only Linux has this file, and takes the name from the program's file until then.
    let _ = fs::write("/proc/self/comm", NAME);
    let (tell, orders) = mpsc::channel();
    thread::spawn(move || {
        stdin().lock().lines().map_while(Result::ok).try_for_each(|order| tell.send(order))
    });
    let mut order = None;
    loop {
        let wait = order.as_ref().map_or(LOOK, |&(_, at)| until(at).min(LOOK));
        let is_alone = match orders.recv_timeout(wait) {
            Ok(text) => {
                // The last one may be torn, if `lockattr run` was killed while it wrote.
                order = read(&text).or(order);
                continue;
            }
            Err(RecvTimeoutError::Timeout) => false,
            Err(RecvTimeoutError::Disconnected) => true,
        };
        let Some((job, at)) = &mut order else {
            if is_alone {
                return ExitCode::SUCCESS;
            }
            continue;
        };
        if is_alone || until(*at).is_zero() {
            // Twice, since a process may change its group during a scan.
            for _ in 0..2 {
                let _ = job.send(Signal::KILL);
            }
            return ExitCode::SUCCESS;
        }
    }
}

fn read(order: &str) -> Option<(Job, Moment)> {
    let mut words = order.split(' ');
    let job = Job::new(Group(Pid::from_raw(words.next()?.parse().ok()?)?), words.next()?.to_owned());
    Some((job, Moment::from_nanos(words.next()?.parse().ok()?)))
}

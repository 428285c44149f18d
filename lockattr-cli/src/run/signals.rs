//! The signals that end a wait, and that the command gets.
//!
//! Invariant: on Linux a signal that was ignored when this program started stays ignored, also by the command: `nohup` and
//! background jobs of a shell rest on that. Not SIGPIPE, which Rust's standard library changes before `main`.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

use crate::exit::Failure;

const HEARD: [Signal; 6] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// The signals that this process gets from here on, none of which ends it by itself.
#[derive(Debug)]
pub(crate) struct Signals {
    heard: Vec<(Signal, unix::Signal)>,
    /// Some parents leave this one ignored, and then the kernel forgets how a child has ended.
    _of_children: unix::Signal,
}

impl Signals {
    pub(crate) fn listen() -> Result<Self, Failure> {
        Self::listen_to_all()
            .map_err(|error| Failure::broken(format!("failed to install signal handlers: {error}")))
    }

    fn listen_to_all() -> io::Result<Self> {
        let ignored = ignored();
        let heard = HEARD.into_iter().filter(|heard| ignored & (1 << (heard.as_raw() - 1)) == 0);
        let heard = heard.map(|heard| Ok((heard, signal(SignalKind::from_raw(heard.as_raw()))?)));
        Ok(Self { heard: heard.collect::<io::Result<_>>()?, _of_children: signal(SignalKind::child())? })
    }

    /// The next signal. One that comes while nobody waits for it is kept.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            let mut came = self.heard.iter_mut().filter_map(|(signal, stream)| {
                (stream.poll_recv(cx) == Poll::Ready(Some(()))).then_some(*signal)
            });
            came.next().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Waits for `work`, unless a signal is first.
    pub(crate) async fn or<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Signal> {
        tokio::select! {
            biased;
            signal = self.next() => Err(signal),
            done = work => Ok(done),
        }
    }
}

/// A bit for each signal, the lowest for signal 1 (`proc_pid_status(5)`). Elsewhere than on Linux none is known.
fn ignored() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default()
}

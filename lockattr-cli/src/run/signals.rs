//! The signals that interrupt a wait or are forwarded to the command.
//!
//! Invariant: on Linux a signal that was ignored at startup stays ignored, in the command too; `nohup` and background
//! jobs rely on that. The exception is SIGPIPE, which Rust's standard library changes before `main`.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

use crate::exit::Failure;

const HANDLED_SIGNALS: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// Receives the handled signals, which then no longer terminate this process.
#[derive(Debug)]
pub(crate) struct SignalListener {
    streams: Vec<(Signal, unix::Signal)>,
    /// Never read; it only keeps a SIGCHLD handler installed. If this process inherited SIGCHLD as ignored, the kernel
    /// would otherwise discard the command's exit status.
    _sigchld: unix::Signal,
}

impl SignalListener {
    pub(crate) fn listen() -> Result<Self, Failure> {
        Self::install_handlers()
            .map_err(|error| Failure::internal(format!("failed to install signal handlers: {error}")))
    }

    fn install_handlers() -> io::Result<Self> {
        let ignored = ignored_signal_mask();
        let handled =
            HANDLED_SIGNALS.into_iter().filter(|handled| ignored & (1 << (handled.as_raw() - 1)) == 0);
        let handled = handled.map(|handled| Ok((handled, signal(SignalKind::from_raw(handled.as_raw()))?)));
        Ok(Self { streams: handled.collect::<io::Result<_>>()?, _sigchld: signal(SignalKind::child())? })
    }

    /// Waits for the next signal. One that arrived earlier is returned immediately.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            let mut received = self.streams.iter_mut().filter_map(|(signal, stream)| {
                (stream.poll_recv(cx) == Poll::Ready(Some(()))).then_some(*signal)
            });
            received.next().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Waits for `work`, unless a signal arrives first.
    pub(crate) async fn run_until_signal<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Signal> {
        tokio::select! {
            biased;
            signal = self.next() => Err(signal),
            done = work => Ok(done),
        }
    }
}

/// The mask of ignored signals, with bit 0 for signal 1 (`proc_pid_status(5)`). Zero on systems other than Linux.
fn ignored_signal_mask() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default()
}

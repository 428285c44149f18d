//! Supervises the running command: forwards signals, hands over the terminal, and terminates it if the lock is lost.
//!
//! Invariant: with `--on-lost kill`, no process of the job outlives the lease.

use std::io::{IsTerminal as _, stdin, stdout};
use std::process::Command;
use std::time::Duration;
use std::{io, mem};

use lockattr::{Held, LockError, LossCause, Moment};
use rustix::process::{Signal, WaitStatus, getpgrp, getsid, kill_current_process_group};

use super::child::{Child, Event, until};
use super::job::{Job, new_tag};
use super::report::Say;
use super::signals::Signals;
use super::terminal::{Terminal, suspend};
use super::watchdog::Watchdog;
use super::{names, nested};
use crate::address::this_program;
use crate::args::{OnLost, Run, StoreArguments};
use crate::text::time;

/// How often to check whether the process groups that the command left behind have exited.
const LOOK: Duration = Duration::from_millis(20);
/// How often to scan `/proc` for the individual processes, which is more expensive.
const LOOK_CLOSELY: Duration = Duration::from_secs(1);
/// How long to wait for killed processes to disappear.
const DYING: Duration = Duration::from_secs(1);
/// The signals that ask a process to exit.
const TERMINATING: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// How the command exited.
pub(super) struct Ended {
    pub(super) status: WaitStatus,
    /// Why the lock was lost, if it was.
    pub(super) lost: Option<String>,
    /// Whether the command was terminated because of the loss.
    pub(super) is_stopped: bool,
    was_cancelled: bool,
}

impl Ended {
    /// A command that was asked to stop may exit with 0 although its work is unfinished.
    pub(super) fn is_success(&self) -> bool {
        self.status.exit_status() == Some(0) && !self.is_stopped && !self.was_cancelled
    }
}

/// Runs the command until all processes of its job have exited.
pub(super) async fn hold(
    held: &Held,
    options: &Run,
    store: &StoreArguments,
    signals: &mut Signals,
    output: Say,
) -> io::Result<Ended> {
    let terminal = Terminal::find();
    let watchdog = Watchdog::start()?;
    // In a pipeline the terminal stays with the other processes, because `less` reads keys from it. The same applies
    // when a script runs this in the background, with stdin redirected. If the command does read from the terminal, it
    // is handed over then.
    let is_interactive = stdin().is_terminal() && stdout().is_terminal();
    let takes_terminal = is_interactive && terminal.as_ref().is_some_and(Terminal::is_ours);
    let (mut command, tag) = (command(held, options, store, takes_terminal)?, new_tag());
    command.env(&tag, "1");
    let child = Child::start(command).await?;
    let mut supervisor = Running {
        held,
        options,
        say: output,
        job: Job::new(child.group, tag),
        terminal,
        watchdog,
        lease: Duration::ZERO,
        lost: None,
        was_cancelled: false,
        end: End::Open,
        next_close_look: Moment::now(),
    };
    let (status, is_stopped) = supervisor.watch(child, signals).await;
    Ok(Ended { status, lost: supervisor.lost, is_stopped, was_cancelled: supervisor.was_cancelled })
}

/// Builds the `lockattr child` invocation that execs the user's command.
fn command(held: &Held, options: &Run, store: &StoreArguments, takes_terminal: bool) -> io::Result<Command> {
    let mut command = Command::new(this_program().map_err(|failure| io::Error::other(failure.text))?);
    command.arg("child").arg(std::process::id().to_string());
    if takes_terminal {
        command.arg("--terminal");
    }
    command.arg("--");
    match &options.shell {
        Some(text) => command.args(["sh", "-c"]).arg(text),
        None => command.args(&options.command),
    };
    nested::tell(&mut command, &options.keys, store, held);
    Ok(command)
}

/// How far the termination of the job has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Open,
    /// The command has exited, and the processes it left behind may run until this time.
    Left(Moment),
    /// The job was asked to exit, and is killed at this time.
    Asked(Moment),
    Killed(Moment),
}

struct Running<'a> {
    held: &'a Held,
    options: &'a Run,
    say: Say,
    job: Job,
    terminal: Option<Terminal>,
    watchdog: Watchdog,
    /// The lease's effective TTL. It may be shorter than requested, because ZooKeeper has a limit.
    lease: Duration,
    lost: Option<String>,
    was_cancelled: bool,
    end: End,
    next_close_look: Moment,
}

impl Running<'_> {
    /// Supervises the job until it exits. Returns the command's status, and whether it was terminated for a lost lock.
    async fn watch(&mut self, mut child: Child, signals: &mut Signals) -> (WaitStatus, bool) {
        let mut exit = None;
        let held = self.held;
        loop {
            self.look_at_lock();
            if let Some(exit) = exit
                && (self.is_alone() || self.has_given_up())
            {
                return exit;
            }
            self.go_on_ending();
            let pause = if exit.is_some() { LOOK } else { self.pause() };
            tokio::select! {
                // Poll signals first, so that they reach a command that keeps stopping to request the terminal.
                biased;
                signal = signals.next() => {
                    self.was_cancelled |= exit.is_none() && [Signal::INT, Signal::TERM].contains(&signal);
                    self.pass_on(signal);
                }
                event = child.next() => match event {
                    // A forwarded signal may have resumed it since.
                    Event::Stopped(signal) if self.job.group.is_stopped() => self.stopped(signal).await,
                    Event::Stopped(_) => {}
                    Event::Ended(status) => {
                        // The watchdog may have killed it for a lost lock while this process was stopped.
                        self.look_at_lock();
                        exit = Some((status, self.lost.is_some() && self.options.on_lost == OnLost::Kill));
                        self.take_terminal_back(status);
                        if self.end == End::Open {
                            // A shell that dies of a signal does not forward it.
                            let signal = status.terminating_signal().and_then(Signal::from_named_raw);
                            if let Some(signal) = signal.filter(|signal| TERMINATING.contains(signal)) {
                                self.deliver(signal, Job::send_to_orphans);
                            }
                            self.end = End::Left(Moment::now() + self.grace());
                        }
                    }
                },
                () = held.lost(), if self.lost.is_none() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Starts terminating the job if the lock is lost, or about to be.
    fn look_at_lock(&mut self) {
        if self.lost.is_some() {
            return;
        }
        let remaining = self.held.remaining();
        // This process considers the lock valid for nine tenths of the TTL.
        self.lease = self.lease.max(remaining * 10 / 9).min(self.options.expires);
        let grace = self.grace();
        let kills = self.options.on_lost == OnLost::Kill;
        let (why, time_left) = match self.held.check() {
            Ok(()) if kills && remaining <= grace => {
                (format!("the lease could not be renewed and expires in {}", time(remaining)), remaining)
            }
            Ok(()) => {
                // The lease outlasts the local validity by a tenth of the TTL. The watchdog waits for half of that
                // margin.
                let deadline =
                    if kills { Moment::now() + remaining + self.lease / 20 } else { Moment::NEVER };
                return self.watchdog.expect(&self.job, deadline);
            }
            // Another holder may have the lock already. The command still gets its grace period, as `break` warns.
            Err(LockError::Lost { cause: cause @ LossCause::NotOurs, .. }) => (cause.to_string(), grace),
            Err(LockError::Lost { cause, .. }) => (cause.to_string(), Duration::ZERO),
            Err(error) => (error.to_string(), Duration::ZERO),
        };
        let why = why_lost(why, self.held);
        // Signal before printing, which blocks if nobody reads stderr.
        if kills {
            self.ask_to_end(time_left);
        }
        let next = if kills { "stopping the command" } else { "the command continues without the lock" };
        self.say.line(&format!("lost the lock on {}: {why}; {next}", names(self.options)));
        self.lost = Some(why);
    }

    /// How long the command gets to exit between SIGTERM and SIGKILL.
    fn grace(&self) -> Duration {
        self.options.kill_after.min(self.lease / 3)
    }

    fn ask_to_end(&mut self, time_left: Duration) {
        let at = Moment::now() + time_left;
        self.end = End::Asked(at);
        self.watchdog.expect(&self.job, at + self.lease / 20);
        if !time_left.is_zero() {
            self.deliver(Signal::TERM, Job::send);
        }
    }

    /// Moves to the next termination stage if it is due.
    fn go_on_ending(&mut self) {
        let now = Moment::now();
        match self.end {
            End::Left(at) if at <= now => {
                self.ask_to_end(self.grace());
                self.say.line(
                    "terminating background processes left by the command; start them with `setsid` if they should \
                     outlive the lock",
                );
            }
            End::Asked(at) if at <= now => {
                self.end = End::Killed(now);
                self.deliver(Signal::KILL, Job::send);
            }
            // A process may have changed its group during the scan.
            End::Killed(_) => drop(self.job.send(Signal::KILL)),
            _ => {}
        }
    }

    /// Whether all of the job's processes have exited.
    fn is_alone(&mut self) -> bool {
        let now = Moment::now();
        let is_due = matches!(self.end, End::Left(at) if at <= now);
        if now < self.next_close_look && !is_due && !self.job.may_have_exited() {
            return false;
        }
        self.next_close_look = now + LOOK_CLOSELY;
        self.job.has_exited()
    }

    /// Whether the job has outlived SIGKILL, as processes of another user do.
    fn has_given_up(&self) -> bool {
        matches!(self.end, End::Killed(at) if Moment::now().since(at) >= DYING)
    }

    /// How long to sleep until the next check, unless an event arrives first.
    fn pause(&self) -> Duration {
        match self.end {
            End::Asked(at) => until(at),
            End::Killed(_) => DYING,
            End::Open | End::Left(_) if self.lost.is_some() || self.options.on_lost == OnLost::Warn => {
                Duration::MAX
            }
            // Often enough to extend the watchdog's deadline in time after each renewal.
            End::Open | End::Left(_) => {
                self.held.remaining().saturating_sub(self.grace()).min(self.lease / 4)
            }
        }
    }

    /// Forwards a signal. A group whose parent still runs is left to that parent, which may stop it in its own order.
    fn pass_on(&mut self, signal: Signal) {
        self.deliver(signal, |job, signal| job.send_to_orphans(signal).and(job.group.send(signal)));
    }

    /// Signals the command's own process group.
    fn send(&mut self, signal: Signal) {
        self.deliver(signal, |job, signal| job.group.send(signal));
    }

    fn deliver(&mut self, signal: Signal, send: fn(&mut Job, Signal) -> io::Result<()>) {
        if let Err(error) = send(&mut self.job, signal) {
            self.say.line(&format!("failed to send signal {} to the command: {error}", signal.as_raw()));
        }
        if TERMINATING.contains(&signal) {
            // A stopped process would not handle it.
            let _ = send(&mut self.job, Signal::CONT);
        }
    }

    /// Handles a stop of the command. Ctrl-Z is meant for the shell's whole job, so this process's group stops too. The
    /// shell then notices, and can resume them all.
    async fn stopped(&mut self, signal: i32) {
        let Some(terminal) = &self.terminal else { return };
        let tty_signal =
            [Signal::TTIN, Signal::TTOU].into_iter().find(|tty_signal| tty_signal.as_raw() == signal);
        let wants_terminal = tty_signal.is_some();
        if terminal.is_with(self.job.group.0) || (wants_terminal && !terminal.is_ours()) {
            if terminal.is_with(self.job.group.0) {
                terminal.give(getpgrp());
            }
            // The session leader's group may get the terminal once another command in its pipeline has exited.
            let is_session_leader = getsid(None).ok() == Some(getpgrp());
            // Stop with the same signal: `timeout` ignores SIGTTIN and SIGTTOU, so its timer keeps running.
            let signal = tty_signal.unwrap_or(Signal::TSTP);
            if !suspend(signal).await && wants_terminal && !terminal.is_ours() && !is_session_leader {
                return self.hang_up();
            }
        } else if !wants_terminal {
            return;
        }
        if terminal.is_ours() {
            terminal.give(self.job.group.0);
        }
        // If the lock expired in the meantime, the command must not be resumed.
        if self.held.is_held() || self.options.on_lost == OnLost::Warn {
            self.send(Signal::CONT);
        }
    }

    /// Terminates a command that would wait for the terminal forever, as the kernel does for an orphaned, stopped job.
    fn hang_up(&mut self) {
        if self.end == End::Open {
            self.say.line(
                "the command needs the terminal, but no shell can bring it to the foreground; stopping it",
            );
            self.send(Signal::HUP);
            self.ask_to_end(self.grace());
        } else {
            self.send(Signal::CONT);
        }
    }

    fn take_terminal_back(&mut self, status: WaitStatus) {
        let Some(terminal) = mem::take(&mut self.terminal) else { return };
        if terminal.is_with(self.job.group.0) {
            terminal.give(getpgrp());
            // Ctrl-C reached only the command's group, but was meant for the enclosing script too.
            if status.terminating_signal() == Some(Signal::INT.as_raw()) {
                let _ = kill_current_process_group(Signal::INT);
            }
        }
    }
}

/// Adds the last renewal error to the `cause` of a loss.
pub(super) fn why_lost(cause: String, held: &Held) -> String {
    match held.renewal_error() {
        Some(error) => format!("{cause} ({error})"),
        None => cause,
    }
}

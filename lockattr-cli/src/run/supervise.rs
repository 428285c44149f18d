//! The time the command runs: signals and the terminal for it, and its end when the lock is lost.
//!
//! Invariant: with `--on-lost kill` nothing of the job runs when the lease has run out.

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

/// How often to look whether the processes that the command left behind have ended.
const LOOK: Duration = Duration::from_millis(20);
/// How often to look at each of them, which costs more.
const LOOK_CLOSELY: Duration = Duration::from_secs(1);
/// How long a killed process may take to be gone.
const DYING: Duration = Duration::from_secs(1);
/// The signals that ask a process to exit.
const TERMINATING: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// How the command ended.
pub(super) struct Ended {
    pub(super) status: WaitStatus,
    /// Why the lock was lost, if it was.
    pub(super) lost: Option<String>,
    /// Whether the command was ended for that.
    pub(super) is_stopped: bool,
    was_cancelled: bool,
}

impl Ended {
    /// A command that was asked to stop may exit with 0 although its work is unfinished.
    pub(super) fn is_success(&self) -> bool {
        self.status.exit_status() == Some(0) && !self.is_stopped && !self.was_cancelled
    }
}

/// Runs the command until all processes of its job have ended.
pub(super) async fn hold(
    held: &Held,
    options: &Run,
    store: &StoreArguments,
    signals: &mut Signals,
    say: Say,
) -> io::Result<Ended> {
    let terminal = Terminal::find();
    let watchdog = Watchdog::start()?;
    // In a pipeline the terminal stays with the rest of the job: `less` reads its keys there. So it does with a script that
    // has this in the background, where the shell gives it no input. If the command reads from the terminal as well, it gets
    // it then.
    let is_interactive = stdin().is_terminal() && stdout().is_terminal();
    let takes_terminal = is_interactive && terminal.as_ref().is_some_and(Terminal::is_ours);
    let (mut command, tag) = (command(held, options, store, takes_terminal)?, new_tag());
    command.env(&tag, "1");
    let child = Child::start(command).await?;
    let mut running = Running {
        held,
        options,
        say,
        job: Job::new(child.group, tag),
        terminal,
        watchdog,
        lease: Duration::ZERO,
        lost: None,
        was_cancelled: false,
        end: End::Open,
        next_close_look: Moment::now(),
    };
    let (status, is_stopped) = running.watch(child, signals).await;
    Ok(Ended { status, lost: running.lost, is_stopped, was_cancelled: running.was_cancelled })
}

/// This program again, which becomes the command.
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

/// How far the end of the group has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Open,
    /// The command has ended, and the processes that it left behind may go on until then.
    Left(Moment),
    /// All were asked to end, and are killed then.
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
    /// How long the lock lasts after a renewal, which may be less than was asked for: ZooKeeper has a limit.
    lease: Duration,
    lost: Option<String>,
    was_cancelled: bool,
    end: End,
    next_close_look: Moment,
}

impl Running<'_> {
    /// How the command ended, and whether the lock was lost before that.
    async fn watch(&mut self, mut child: Child, signals: &mut Signals) -> (WaitStatus, bool) {
        let mut ended = None;
        let held = self.held;
        loop {
            self.look_at_lock();
            if let Some(ended) = ended
                && (self.is_alone() || self.has_given_up())
            {
                return ended;
            }
            self.go_on_ending();
            let pause = if ended.is_some() { LOOK } else { self.pause() };
            tokio::select! {
                // Signals first: one may be there to end a command that asks for the terminal again and again.
                biased;
                signal = signals.next() => {
                    self.was_cancelled |= ended.is_none() && [Signal::INT, Signal::TERM].contains(&signal);
                    self.pass_on(signal);
                }
                event = child.next() => match event {
                    // A signal that was passed on may have resumed it since.
                    Event::Stopped(signal) if self.job.group.is_stopped() => self.stopped(signal).await,
                    Event::Stopped(_) => {}
                    Event::Ended(status) => {
                        // The watchdog may have killed it for a lost lock while this process was stopped.
                        self.look_at_lock();
                        ended = Some((status, self.lost.is_some() && self.options.on_lost == OnLost::Kill));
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

    /// Asks the command to end if the lock is lost, or about to be.
    fn look_at_lock(&mut self) {
        if self.lost.is_some() {
            return;
        }
        let left = self.held.remaining();
        // This process relies on the lock for nine tenths of the lease.
        self.lease = self.lease.max(left * 10 / 9).min(self.options.expires);
        let grace = self.grace();
        let kills = self.options.on_lost == OnLost::Kill;
        let (why, time_left) = match self.held.check() {
            Ok(()) if kills && left <= grace => {
                (format!("the lease could not be renewed and expires in {}", time(left)), left)
            }
            Ok(()) => {
                // The lease lasts a tenth longer than this process relies on the lock. The watchdog gets half of that.
                let latest = if kills { Moment::now() + left + self.lease / 20 } else { Moment::NEVER };
                return self.watchdog.expect(&self.job, latest);
            }
            // Another holder may have it already. The command still has time to end, as `break` announces.
            Err(LockError::Lost { cause: cause @ LossCause::NotOurs, .. }) => (cause.to_string(), grace),
            Err(LockError::Lost { cause, .. }) => (cause.to_string(), Duration::ZERO),
            Err(error) => (error.to_string(), Duration::ZERO),
        };
        let why = why_lost(why, self.held);
        // First, since nobody may read what is said, and then this waits.
        if kills {
            self.ask_to_end(time_left);
        }
        let next = if kills { "stopping the command" } else { "the command continues without the lock" };
        self.say.line(&format!("lost the lock on {}: {why}; {next}", names(self.options)));
        self.lost = Some(why);
    }

    /// How long the command has to end before the lock does.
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

    /// Takes the next step towards the end of the group, if one is due.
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

    /// Whether nothing of the job runs any more.
    fn is_alone(&mut self) -> bool {
        let now = Moment::now();
        let is_due = matches!(self.end, End::Left(at) if at <= now);
        if now < self.next_close_look && !is_due && !self.job.may_have_exited() {
            return false;
        }
        self.next_close_look = now + LOOK_CLOSELY;
        self.job.has_exited()
    }

    /// Whether the group has members that cannot be killed, such as processes of another user.
    fn has_given_up(&self) -> bool {
        matches!(self.end, End::Killed(at) if Moment::now().since(at) >= DYING)
    }

    /// The time until the next step, unless something happens before.
    fn pause(&self) -> Duration {
        match self.end {
            End::Asked(at) => until(at),
            End::Killed(_) => DYING,
            End::Open | End::Left(_) if self.lost.is_some() || self.options.on_lost == OnLost::Warn => {
                Duration::MAX
            }
            // Often enough for the watchdog to hear of each renewal in time.
            End::Open | End::Left(_) => {
                self.held.remaining().saturating_sub(self.grace()).min(self.lease / 4)
            }
        }
    }

    /// Forwards a signal. A group whose parent still runs is left to that parent, which may stop it in its own order.
    fn pass_on(&mut self, signal: Signal) {
        self.deliver(signal, |job, signal| job.send_to_orphans(signal).and(job.group.send(signal)));
    }

    /// Signals the command's own group.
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

    /// The command was stopped. Ctrl-Z is meant for the whole job: this process and those beside it stop as well, so that
    /// the shell notices, and can resume them all.
    async fn stopped(&mut self, signal: i32) {
        let Some(terminal) = &self.terminal else { return };
        let asks = [Signal::TTIN, Signal::TTOU].into_iter().find(|asks| asks.as_raw() == signal);
        let wants_terminal = asks.is_some();
        if terminal.is_with(self.job.group.0) || (wants_terminal && !terminal.is_ours()) {
            if terminal.is_with(self.job.group.0) {
                terminal.give(getpgrp());
            }
            // The session's first process may get the terminal once another command of its pipeline has ended.
            let is_first = getsid(None).ok() == Some(getpgrp());
            // `timeout` ignores the signals to programs that ask for the terminal, and counts on.
            let signal = asks.unwrap_or(Signal::TSTP);
            if !suspend(signal).await && wants_terminal && !terminal.is_ours() && !is_first {
                return self.hang_up();
            }
        } else if !wants_terminal {
            return;
        }
        if terminal.is_ours() {
            terminal.give(self.job.group.0);
        }
        // If the lock ran out meanwhile, the command must not take another step.
        if self.held.is_held() || self.options.on_lost == OnLost::Warn {
            self.send(Signal::CONT);
        }
    }

    /// Ends a command that would wait for the terminal for ever, as the kernel ends a stopped job that has lost its shell.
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
            // Ctrl-C was meant for the script around this as well, and went to the command's group alone.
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

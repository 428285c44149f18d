//! `lockattr watch`: a full-screen view of the locks on a terminal, otherwise a new list after each change.

use std::fmt::Display;
use std::io::{IsTerminal as _, Write as _, stdout};
use std::mem::discriminant;
use std::thread;
use std::time::Duration;

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::execute;
use crossterm::terminal::{
    BeginSynchronizedUpdate, Clear, ClearType, EndSynchronizedUpdate, EnterAlternateScreen,
    LeaveAlternateScreen, size,
};
use lockattr::Locker;
use lockattr::lease::Record;
use nix::sys::signal::{SigSet, Signal, raise};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::oneshot;

use super::list::{format_lock_list, is_held, list_records};
use crate::args::StoreArguments;
use crate::exit::{CommandOutput, Failure, print_stderr, print_stdout};
use crate::format::{DIM, holders, styled};
use crate::run::signals::SignalListener;
use crate::run::terminal::Terminal;
use crate::store::open_existing;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BILLED_POLL_INTERVAL: Duration = Duration::from_secs(30);
const BILLED_NOTE: &str =
    "Updates every 30 seconds, because each update scans the whole DynamoDB table, and AWS bills all of it.";

/// Shows the locks until a signal arrives.
pub(crate) async fn watch(
    store: &StoreArguments,
    prefix: &str,
    json: bool,
) -> Result<CommandOutput, Failure> {
    let has_screen = !json && stdout().is_terminal();

    // On Ctrl-Z, the main screen must be restored before the process stops, so SIGTSTP is blocked and handled below.
    // Block it before other threads start, so that they inherit the signal mask.
    let suspend = SigSet::from(Signal::SIGTSTP);
    if has_screen {
        suspend.thread_block().map_err(terminal_error)?;
    }

    let locker = open_existing(store).await?;
    if is_scan_billed(&locker) && !has_screen {
        print_stderr(BILLED_NOTE);
    }

    let mut signals = SignalListener::listen()?;
    let display = async {
        if !has_screen {
            return print_locks_on_change(&locker, prefix, json).await;
        }

        loop {
            let (sender, suspension) = oneshot::channel();
            let listener = thread::Builder::new().spawn(move || sender.send(suspend.wait()));
            listener.map_err(|error| Failure::internal(format!("cannot start a thread: {error}")))?;

            let screen = AlternateScreen::enter()?;
            tokio::select! {
                result = screen.redraw_locks_forever(&locker, prefix) => return result,
                _ = suspension => {}
            }
            drop(screen);

            // Now stop the process, as Ctrl-Z asked. The kernel ignores SIGTSTP if no shell could resume it.
            let suspended = raise(Signal::SIGTSTP).and_then(|()| suspend.thread_unblock());
            suspended.and_then(|()| suspend.thread_block()).map_err(terminal_error)?;
            // If the user resumed this process with `bg`, the shell owns the terminal, so wait for `fg` to draw.
            while Terminal::open().is_some_and(|terminal| !terminal.is_own_group_in_foreground()) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    };

    let result = tokio::select! {
        result = display => result,
        // A signal is the normal way to exit this command.
        _ = signals.next() => Ok(()),
    };
    result.map(|()| String::new().into())
}

/// The location of a quorum names its nodes too.
fn is_scan_billed(locker: &Locker) -> bool {
    locker.location().is_some_and(|location| location.contains("dynamodb://"))
}

async fn wait_for_next_poll(locker: &Locker) {
    tokio::time::sleep(if is_scan_billed(locker) { BILLED_POLL_INTERVAL } else { POLL_INTERVAL }).await;
}

/// Prints all locks whenever one is acquired or released, until the reader closes stdout.
async fn print_locks_on_change(locker: &Locker, prefix: &str, json: bool) -> Result<(), Failure> {
    let mut before = None;
    let mut is_unreachable = false;
    while stdout_has_reader() {
        let records = match list_records(locker, prefix, None).await {
            Ok(records) => records,
            // An earlier poll succeeded, so the outage may be temporary: report it once and keep polling.
            Err(failure) if before.is_some() => {
                if !is_unreachable {
                    print_stderr(&failure.message);
                }
                is_unreachable = true;
                wait_for_next_poll(locker).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        is_unreachable = false;

        let locks: Vec<_> = records.iter().map(change_fingerprint).collect();
        if before.as_ref() != Some(&locks) {
            print_stdout(&format_lock_list(locker, prefix, None, &records, json))?;
            before = Some(locks);
        }

        wait_for_next_poll(locker).await;
    }

    Ok(())
}

/// Whether stdout still has a reader. `false` once the other end of its pipe or socket is closed.
fn stdout_has_reader() -> bool {
    let stdout = stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_err()
        || !polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// The parts of a record that `watch` compares to detect a change, which exclude those that a renewal updates.
/// Comparing only tokens is not enough: a token stays the same when one of several holders releases, and when a minimum
/// hold begins.
fn change_fingerprint(record: &Record) -> impl PartialEq + use<> {
    let holders: Vec<_> = holders(&record.state).into_iter().cloned().collect();
    (record.key.clone(), record.token, discriminant(&record.state), record.is_paused, holders)
}

/// The terminal's alternate screen. Dropping it restores the main screen.
struct AlternateScreen;

impl AlternateScreen {
    fn enter() -> Result<Self, Failure> {
        let entered = execute!(stdout(), EnterAlternateScreen, Hide);
        entered.map(|()| Self).map_err(terminal_error)
    }

    async fn redraw_locks_forever(&self, locker: &Locker, prefix: &str) -> Result<(), Failure> {
        loop {
            let text = match list_records(locker, prefix, None).await {
                Ok(mut records) => {
                    // Only the first rows fit on the screen.
                    records.sort_by_key(|record| !is_held(record));
                    format_lock_list(locker, prefix, None, &records, false)
                }
                // Show the error and keep polling, because the outage may be temporary.
                Err(failure) => failure.message,
            };
            let text = if is_scan_billed(locker) { format!("{BILLED_NOTE}\n\n{text}") } else { text };
            redraw_screen(&text).map_err(terminal_error)?;
            wait_for_next_poll(locker).await;
        }
    }
}

impl Drop for AlternateScreen {
    fn drop(&mut self) {
        let _ = execute!(stdout(), Show, LeaveAlternateScreen);
    }
}

/// Replaces the screen's contents with as much of `text` as fits.
fn redraw_screen(text: &str) -> std::io::Result<()> {
    // A serial console reports a height of zero.
    let height = if let (_, rows @ 1..) = size()? { rows } else { 24 };
    let max_lines = usize::from(height).saturating_sub(2);
    execute!(stdout(), BeginSynchronizedUpdate, MoveTo(0, 0), Clear(ClearType::All))?;
    let mut screen = anstream::stdout();
    for line in text.lines().take(max_lines) {
        writeln!(screen, "{line}")?;
    }
    let hidden = text.lines().count().saturating_sub(max_lines);
    let more = if hidden > 0 { format!("{hidden} more lines · ") } else { String::new() };
    write!(screen, "\n{}", styled(DIM, format!("{more}Press Ctrl-C to quit")))?;
    screen.flush()?;
    execute!(stdout(), EndSynchronizedUpdate)
}

fn terminal_error(error: impl Display) -> Failure {
    Failure::internal(format!("terminal error: {error}"))
}

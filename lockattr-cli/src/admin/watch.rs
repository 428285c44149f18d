//! The locks as they change: a view that stays in place on a terminal, otherwise a list after each change.

use std::fmt::Display;
use std::io::{IsTerminal as _, Write as _, stdout};
use std::mem::discriminant;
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
use tokio::task::spawn_blocking;

use super::{all, listed, mention_fallback};
use crate::args::StoreArguments;
use crate::exit::{Answer, Failure, complain, print};
use crate::run::signals::Signals;
use crate::run::terminal::Terminal;
use crate::store::open_existing;
use crate::text::{DIM, holders, styled};

const EVERY: Duration = Duration::from_secs(1);

/// Shows the locks until a signal comes.
pub(crate) async fn watch(store: &StoreArguments, prefix: &str, json: bool) -> Result<Answer, Failure> {
    let has_screen = !json && stdout().is_terminal();
    // Ctrl-Z has to wait until the first screen is back. It is blocked before other threads begin, which inherit that.
    let suspend = SigSet::from(Signal::SIGTSTP);
    if has_screen {
        suspend.thread_block().map_err(unusable)?;
    }
    let locker = open_existing(store).await?;
    // The table would overwrite the notice, and names the store itself when it is empty.
    if json {
        mention_fallback(store, &locker, json);
    }
    let mut signals = Signals::listen()?;
    let shown = async {
        if !has_screen {
            return follow(&locker, prefix, json).await;
        }
        loop {
            let screen = Screen::enter()?;
            tokio::select! {
                ended = screen.show(&locker, prefix) => return ended,
                _ = spawn_blocking(move || suspend.wait()) => {}
            }
            drop(screen);
            // The kernel decides whether it stops this: not where no shell could resume it.
            let suspended = raise(Signal::SIGTSTP).and_then(|()| suspend.thread_unblock());
            suspended.and_then(|()| suspend.thread_block()).map_err(unusable)?;
            // After `bg` the terminal is the shell's.
            while Terminal::find().is_some_and(|terminal| !terminal.is_ours()) {
                tokio::time::sleep(EVERY).await;
            }
        }
    };
    let ended = tokio::select! {
        ended = shown => ended,
        // A signal is the normal end of this command.
        _ = signals.next() => Ok(()),
    };
    ended.map(|()| String::new().into())
}

/// Writes all locks whenever one was taken or given back, until nobody reads any more.
async fn follow(locker: &Locker, prefix: &str, json: bool) -> Result<(), Failure> {
    let mut before = None;
    let mut is_away = false;
    while has_reader() {
        let records = match all(locker, prefix).await {
            Ok(records) => records,
            // A store that is away for a while may come back.
            Err(failure) if before.is_some() => {
                if !is_away {
                    complain(&failure.text);
                }
                is_away = true;
                tokio::time::sleep(EVERY).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        is_away = false;
        let locks: Vec<_> = records.iter().map(lasting).collect();
        if before.as_ref() != Some(&locks) {
            print(&listed(locker, prefix, &records, json))?;
            before = Some(locks);
        }
        tokio::time::sleep(EVERY).await;
    }
    Ok(())
}

/// Whether the other end of a pipe or a socket is still open.
fn has_reader() -> bool {
    let stdout = stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_err()
        || !polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// What stays the same while a lock is only renewed. One of several holders leaves without a new token, and so does the
/// last one where a minimum hold keeps the lock.
fn lasting(record: &Record) -> impl PartialEq + use<> {
    let holders: Vec<_> = holders(&record.state).into_iter().cloned().collect();
    (record.key.clone(), record.token, discriminant(&record.state), holders)
}

/// The terminal's second screen; the first comes back when it is dropped.
struct Screen;

impl Screen {
    fn enter() -> Result<Self, Failure> {
        let entered = execute!(stdout(), EnterAlternateScreen, Hide);
        entered.map(|()| Self).map_err(unusable)
    }

    async fn show(&self, locker: &Locker, prefix: &str) -> Result<(), Failure> {
        loop {
            let text = match all(locker, prefix).await {
                Ok(records) => listed(locker, prefix, &records, false),
                // A store that is away for a while may come back.
                Err(failure) => failure.text,
            };
            draw(&text).map_err(unusable)?;
            tokio::time::sleep(EVERY).await;
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = execute!(stdout(), Show, LeaveAlternateScreen);
    }
}

/// Puts the text in the place of the one before, as much of it as there is room for.
fn draw(text: &str) -> std::io::Result<()> {
    // A serial console does not know how high it is.
    let height = if let (_, rows @ 1..) = size()? { rows } else { 24 };
    let room = usize::from(height).saturating_sub(2);
    execute!(stdout(), BeginSynchronizedUpdate, MoveTo(0, 0), Clear(ClearType::All))?;
    let mut screen = anstream::stdout();
    for line in text.lines().take(room) {
        writeln!(screen, "{line}")?;
    }
    let hidden = text.lines().count().saturating_sub(room);
    let more = if hidden > 0 { format!("{hidden} more lines · ") } else { String::new() };
    write!(screen, "\n{}", styled(DIM, format!("{more}Press Ctrl-C to quit")))?;
    screen.flush()?;
    execute!(stdout(), EndSynchronizedUpdate)
}

fn unusable(error: impl Display) -> Failure {
    Failure::broken(format!("terminal error: {error}"))
}

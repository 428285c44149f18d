//! Waits for the lock, and reports the progress of a long wait.
//!
//! Invariant: a wait that ends without the lock leaves nothing in the store.

use std::convert::Infallible;
use std::io::{IsTerminal as _, Write as _, stderr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossterm::cursor::MoveToColumn;
use crossterm::queue;
use crossterm::terminal::{Clear, ClearType, DisableLineWrap, EnableLineWrap};
use lockattr::lease::Holder;
use lockattr::{Guard, LockError, Locker, Moment, Wait};
use rustix::process::Signal;

use super::report::{Say, patiently};
use super::signals::Signals;
use super::terminal::Terminal;
use crate::args::{OncePer, Run, StoreArguments};
use crate::exit::Failure;
use crate::store::{NO_WAIT, open};
use crate::text::{DIM, holders, limit, quoted, styled, taken, time};

/// The delay before the first progress message, and between updates.
const LONG: Duration = Duration::from_secs(1);
/// Even a distant store connects within this time, so cron normally has no output to mail.
const SLOW_CONNECT: Duration = Duration::from_secs(15);
/// How long to wait for the store to clean up after an abandoned acquisition.
pub(super) const UNDO: Duration = Duration::from_secs(4);

/// Why a wait ended without the lock.
pub(super) enum Unlocked {
    Signal(Signal),
    Error(LockError),
}

fn total_wait(options: &Run) -> Wait {
    if options.nonblock { NO_WAIT } else { options.wait }
}

fn is_narrated(options: &Run, output: Say) -> bool {
    // With `-E 0`, a run that may be skipped silently writes no progress to a log.
    let has_reader = options.conflict_exit_code != 0 || options.verbose || stderr().is_terminal();
    output.is_plain() && has_reader && total_wait(options) != NO_WAIT
}

/// Opens the store, retrying for up to `--wait`.
pub(super) async fn connect(store: &StoreArguments, options: &Run, output: Say) -> Result<Locker, Failure> {
    let mut connecting = pin!(open(store, total_wait(options)));
    if let Ok(result) = tokio::time::timeout(SLOW_CONNECT, &mut connecting).await {
        return result;
    }
    if is_narrated(options, output) {
        output.line("still connecting to the store; run `lockattr doctor` to see why");
    }
    connecting.await
}

/// Acquires the lock within the rest of the wait, which began at `started`.
pub(super) async fn acquire(
    locker: &Locker,
    options: &Run,
    started: Moment,
    signals: &mut Signals,
    output: Say,
) -> Result<Guard, Unlocked> {
    let wait = match total_wait(options) {
        Wait::AtMost(total) => Wait::AtMost(total.saturating_sub(Moment::now().since(started))),
        forever => forever,
    };
    let acquired = {
        let request = request(locker, options).wait(wait);
        let work = async {
            tokio::select! {
                biased;
                taken = request.acquire() => taken,
                never = narrate(locker, options, started, output), if is_narrated(options, output) => match never {},
            }
        };
        signals.or(Box::pin(work)).await
    };
    let failure = match acquired {
        Ok(Ok(guard)) => return Ok(guard),
        Ok(Err(error)) => Unlocked::Error(error),
        Err(signal) => Unlocked::Signal(signal),
    };
    // The store may have granted the last request, so wait for its release.
    if !is_settled(locker, UNDO).await
        && options.once_per.is_some()
        && !options.rerun_failed
        && matches!(failure, Unlocked::Signal(_))
    {
        output.line(&format!(
            "the store did not respond, so the window may be used although the command did not start; run `lockattr \
             reopen {}` to reopen it",
            quoted(&options.keys[0])
        ));
    }
    Err(failure)
}

/// Whether all pending releases reach the store within `limit`.
pub(super) async fn is_settled(locker: &Locker, limit: Duration) -> bool {
    // `shutdown` gives up after five seconds, and its result omits leases that were only requested.
    let flushed =
        async { while tokio::time::timeout(UNDO, locker.shutdown(Duration::ZERO)).await.is_err() {} };
    tokio::time::timeout(limit, flushed).await.is_ok()
}

fn request(locker: &Locker, options: &Run) -> lockattr::LockBuilder {
    let mut request =
        locker.lock_many(&options.keys).expires(options.expires).rerun_failed(options.rerun_failed);
    if let Some(min_hold) = options.min_hold {
        request = request.min_hold(min_hold);
    }
    request = match &options.once_per {
        Some(OncePer::Window(length)) => request.once_per(*length),
        Some(OncePer::Schedule(schedule)) => request.once_per_schedule(schedule.clone()),
        Some(OncePer::Expression(_)) | None => request,
    };
    if let Some(offset) = options.window_offset {
        request = request.window_offset(offset);
    }
    if let Some(permits) = options.permits {
        request = request.permits(permits);
    }
    match &options.label {
        Some(label) => request.label(label),
        None => request,
    }
}

/// Reports who holds the lock: in a status line while in the terminal's foreground, otherwise once, as for a log.
async fn narrate(locker: &Locker, options: &Run, started: Moment, output: Say) -> Infallible {
    tokio::time::sleep(LONG).await;
    let max_wait = match options.wait {
        Wait::AtMost(max_wait) => Some(limit(max_wait)),
        _ => None,
    };
    let line = Line::default();
    let mut is_logged = false;
    loop {
        if Line::has_room() {
            let (key, why) = obstacle(locker, options).await;
            let waited = time(Moment::now().since(started));
            let max_wait = max_wait.as_ref().map(|max_wait| format!(" of {max_wait}")).unwrap_or_default();
            let prefix = styled(DIM, format!("waiting {waited}{max_wait} for"));
            line.show(format!("{prefix} {}, {why}", quoted(key)));
        } else if !is_logged {
            let (key, why) = obstacle(locker, options).await;
            let max_wait = max_wait
                .as_ref()
                .map_or_else(|| "indefinitely".to_owned(), |max_wait| format!("up to {max_wait}"));
            output.line(&format!("waiting {max_wait} for {}, {why}", quoted(key)));
            is_logged = true;
        }
        tokio::time::sleep(LONG).await;
    }
}

/// Returns the first key that is unavailable, and the reason.
async fn obstacle<'a>(locker: &Locker, options: &'a Run) -> (&'a str, String) {
    let mut guess = (&*options.keys[0], "but the store is slow to respond".to_owned());
    for key in &options.keys {
        let record = match locker.inspect(key).await {
            // The store may have granted the key to this process, with the response still in flight.
            Ok(Some(record)) if !holders(&record.state).into_iter().any(is_this_process) => record,
            Ok(_) => continue,
            Err(error) => {
                return (key, format!("but the store is failing: {}", error.to_string().replace('\n', " ")));
            }
        };
        if let Some(taken) = taken(&record, key) {
            return (key, taken);
        }
        if let (Some(OncePer::Window(window)), Some(_)) = (&options.once_per, record.window_remaining) {
            return (key, format!("which was already acquired in this {} window", limit(*window)));
        }
        let why = if options.lock_delay.is_zero() {
            "which is not held: the store is slow, or another waiter is ahead".to_owned()
        } else {
            format!("which is not held, but may be blocked by --lock-delay {}", limit(options.lock_delay))
        };
        guess = (key, why);
    }
    guess
}

fn is_this_process(holder: &Holder) -> bool {
    holder.pid == std::process::id() && *holder.host == *rustix::system::uname().nodename().to_string_lossy()
}

/// A terminal line that is updated in place, and cleared on drop.
#[derive(Default)]
struct Line {
    /// Whether the previous write is still blocked.
    is_busy: Arc<AtomicBool>,
}

impl Line {
    /// Whether this process is in the terminal's foreground. Otherwise the line would overwrite what the user types.
    fn has_room() -> bool {
        stderr().is_terminal() && Terminal::is_in_front()
    }

    fn show(&self, text: String) {
        if self.is_busy.swap(true, Ordering::Relaxed) {
            return;
        }
        let is_busy = Arc::clone(&self.is_busy);
        patiently(move || {
            let mut stderr = stderr();
            // Let the terminal truncate text that is too long for the line.
            let _ = queue!(stderr, DisableLineWrap, MoveToColumn(0));
            let _ = write!(anstream::stderr(), "{text}");
            let _ =
                queue!(stderr, Clear(ClearType::UntilNewLine), EnableLineWrap).and_then(|()| stderr.flush());
            is_busy.store(false, Ordering::Relaxed);
        });
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        if !self.is_busy.load(Ordering::Relaxed) && Self::has_room() {
            patiently(|| {
                let _ = queue!(stderr(), MoveToColumn(0), Clear(ClearType::UntilNewLine));
            });
        }
    }
}

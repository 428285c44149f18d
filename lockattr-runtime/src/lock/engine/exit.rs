//! The exit hook, which delays a normal exit until the keeper has sent the releases that are already due.
//!
//! Invariant: it releases nothing itself, because other threads keep running under their locks until the process ends.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use super::inner::LockerInner;
use super::release::warn_of_unrecorded_successes;
use crate::lock::state::exit_delay::ExitDelay;

/// The longest delay of an exit.
pub(crate) const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for releases. The rest of `EXIT_TIMEOUT` is for logging.
const PENDING_RELEASE_TIMEOUT: Duration = Duration::from_millis(900);
/// How long to wait for the keeper to run the tasks that are ready. It cannot if it is the thread that exits.
const READY_TASKS_TIMEOUT: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// The process that has used a locker, or 0. A forked child has another ID, and has no keeper to wait for until it uses
/// a locker of its own.
static ENABLED_PROCESS_ID: AtomicU32 = AtomicU32::new(0);

// `at_module_exit` ties the hook to this executable or dynamic library, so it is never called after an unload. The
// `unsafe` marker acknowledges that it runs after `main`.
dtor::declarative::dtor! {
    #[dtor(unsafe, method = at_module_exit)]
    fn exit_hook() {
        delay_exit_for_pending_releases();
    }
}

/// Makes the current process wait for its pending releases when it exits.
pub(super) fn enable_exit_hook() {
    ENABLED_PROCESS_ID.store(std::process::id(), Ordering::Release);
}

/// Runs on the exiting thread, which may hold any mutex and has lost its thread-locals. It must not lock, log or use
/// tokio, so a new thread does the work.
fn delay_exit_for_pending_releases() {
    if ENABLED_PROCESS_ID.load(Ordering::Acquire) != std::process::id() || !ExitDelay::is_any_registered() {
        return;
    }
    let started = Instant::now();
    let builder = thread::Builder::new().name("lockattr-exit".to_owned());
    let finish = move || {
        wait_for_pending_releases(started + PENDING_RELEASE_TIMEOUT);
        remove_empty_journals();
    };
    if let Ok(waiter) = builder.spawn(finish) {
        poll_until(started + EXIT_TIMEOUT, || waiter.is_finished());
    }
}

fn wait_for_pending_releases(deadline: Instant) {
    let mut lockers = LockerInner::all_in_process();
    // A simulated locker does not allow blocking, because nothing runs its tasks meanwhile.
    lockers.retain(|locker| locker.env.check_blocking_allowed().is_ok() && !locker.leases.is_empty());
    let Some(first) = lockers.first() else { return };
    // Dropping a `Leadership` only wakes its campaign, which then starts the release. All lockers share the keeper.
    let (sender, receiver) = mpsc::channel::<()>();
    first.env.spawn(Box::pin(async move { drop(sender) }));
    let _ = receiver.recv_timeout(READY_TASKS_TIMEOUT);
    // Releases that await the response to a cancelled attempt must be sent now.
    for locker in &lockers {
        locker.exiting.notify_waiters();
    }

    poll_until(deadline, || !lockers.iter().any(|locker| locker.leases.has_releases_delaying_exit()));
    for locker in &lockers {
        warn_of_unrecorded_successes(locker);
    }
}

/// An installed locker is never dropped, so each short-lived process would otherwise leave a file behind.
fn remove_empty_journals() {
    for locker in LockerInner::all_in_process() {
        if let Some(journal) = locker.journaling.journal() {
            journal.remove_file_if_empty();
        }
    }
}

fn poll_until(deadline: Instant, is_done: impl Fn() -> bool) {
    while !is_done() && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
    }
}

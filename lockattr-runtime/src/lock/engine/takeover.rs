//! Takeover: releasing the leases of a process that has died on this machine, so that nobody waits for their expiry.
//!
//! Invariants: only `Journal::find_dead` decides that a process is dead. Like expiry, a takeover starts no minimum hold,
//! never makes the work count as done, and reopens only the window of a provisional owner.

use std::mem::take;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::inner::LockerInner;
use super::release::{PendingRelease, release_until_clear};
use crate::error::Locked;
use crate::journal::Journal;
use crate::lease::Lease;
use crate::lock::state::recovered::RecoveredLease;
use crate::observe;
use crate::time::Moment;

/// How many of a dead process's leases are released at once if no call is waiting for them. Thousands of concurrent
/// releases would delay the attempt that follows the takeover.
const CONCURRENT_BACKLOG_RELEASES: usize = 16;
/// How long after a recovered lease's release has started a call still waits for it, instead of failing as busy.
const RELEASE_WAIT: Duration = Duration::from_millis(500);

/// Returns the locker's journal, and creates it on first use. `None` if takeover is off or unavailable.
pub(crate) fn get_or_create_journal(inner: &Arc<LockerInner>) -> Option<&Journal> {
    if inner.env.is_forked() {
        return None;
    }
    if inner.journaling.create_once(&*inner.store) {
        sweep_in_background(inner);
    }
    inner.journaling.journal()
}

/// Lists `leases`, which are about to be requested, so that they can be taken over if this process dies.
pub(crate) fn add_to_journal(inner: &Arc<LockerInner>, leases: &[Lease]) {
    if get_or_create_journal(inner).is_some() {
        inner.journaling.add_entry(leases, inner.store.name());
    }
}

/// Removes stale files from the takeover directory, if the locker has a journal.
pub(crate) fn sweep_in_background(inner: &Arc<LockerInner>) {
    if inner.journaling.journal().is_none() {
        return;
    }
    let weak = Arc::downgrade(inner);
    // On the keeper, a slow disk would delay renewals. If the thread cannot start, a later sweep does the work.
    drop(thread::Builder::new().name("lockattr-sweep".to_owned()).spawn(move || {
        let Some(inner) = weak.upgrade() else { return };
        if let Some(journal) = inner.journaling.journal() {
            journal.sweep();
        }
    }));
}

/// Starts releasing the leases of dead processes, those on `wanted` first. Returns whether a wanted key has one.
///
/// `holder_pid` says where to look. `search_all` is for a key with further holders, which the store does not name.
pub(crate) fn release_leases_of_dead_holders(
    inner: &Arc<LockerInner>,
    wanted: &[Arc<str>],
    holder_pid: Option<u32>,
    search_all: bool,
) -> bool {
    let Some(journal) = get_or_create_journal(inner) else { return false };
    let search = inner.journaling.search.lock();

    let mut files = holder_pid.map_or_else(Vec::new, |pid| journal.find_dead(Some(pid)));
    if search_all {
        files.extend(journal.find_dead(None));
    }

    let now = inner.env.now();
    let mut recovered = inner.journaling.recovered.lock();
    let mut found = 0;
    for mut file in files {
        let owners = take(&mut file.leases);
        found += owners.len();
        recovered.add(file, owners, now);
    }

    let mut due = recovered.take_due_for_keys(wanted, now);
    due.extend((0..found.min(CONCURRENT_BACKLOG_RELEASES)).map_while(|_| recovered.take_from_backlog(now)));
    let blocks_wanted_key = recovered.latest_release_start(wanted).is_some();
    drop((recovered, search));

    for lease in due {
        start_release(inner, lease);
    }

    // Log last, because the application's subscriber may panic.
    if found > 0 {
        observe::takeover::warn_of_dead_process(inner.store.name(), found);
    }
    blocks_wanted_key
}

/// Whether the release of any recovered lease has ended at or after `since`.
pub(crate) fn has_any_release_ended_since(inner: &LockerInner, since: Moment) -> bool {
    inner.journaling.recovered.lock().has_any_release_ended_since(since)
}

/// Until when a call that requests `leases` on `keys` should wait for the release of recovered leases. `None` if none remain.
pub(crate) fn wait_deadline(
    inner: &LockerInner,
    keys: &[Arc<str>],
    leases: Option<&[Lease]>,
) -> Option<Moment> {
    let started = inner.journaling.recovered.lock().latest_release_start(keys)?;
    Some(
        started
            + leases.map_or(RELEASE_WAIT, |leases| inner.extend_timeout_for_slow_store(RELEASE_WAIT, leases)),
    )
}

/// Hands a recovered lease to the releaser. When that is done, the next one in the backlog follows.
fn start_release(inner: &Arc<LockerInner>, RecoveredLease { leases, found_at }: RecoveredLease) {
    let leases: Arc<[Lease]> =
        leases.iter().map(|lease| Lease { is_holder_dead: true, ..lease.clone() }).collect();
    let locked = Locked::new("a key of a dead process", &*leases[0].key);
    inner.leases.add_releasing(Arc::clone(&leases), locked.clone());
    // This releases a `once_per` lease as unused. A journal keeps `once_per` only for a provisional owner.
    let pending = PendingRelease::for_stray_grant(leases, locked, found_at);
    let state = Arc::clone(inner);
    inner.env.spawn(Box::pin(async move {
        release_until_clear(Arc::clone(&state), pending).await;
        let next = state.journaling.recovered.lock().take_from_backlog(state.env.now());
        if let Some(next) = next {
            start_release(&state, next);
        }
    }));
}

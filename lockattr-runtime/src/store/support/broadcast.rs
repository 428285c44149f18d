//! Distributes wakeups within a process. Each watcher has a bounded mailbox, which reports when it has overflowed.
//!
//! Invariant: a queue grant is never dropped. It reaches its watcher, or the lease is released.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use std::task::{Context, Poll, Waker};

use crate::lease::Turn;
use crate::rt::fork::ForkGuard;
use crate::rt::sync::Mutex;
use crate::store::contract::waitlist::ON_DEMAND_KEY_SEPARATOR;
use crate::store::contract::watch::InlineHandler;
use crate::store::contract::{Wake, Watch};

const MAILBOX_CAPACITY: usize = 1024;

#[derive(Clone, Debug, Default)]
pub(crate) struct Broadcast(Arc<Mutex<Vec<Weak<Mailbox>>>>);

pub(crate) struct Mailbox {
    /// The watcher's ID, which is unique within the process.
    id: u64,
    state: Mutex<MailboxState>,
    /// Handles messages addressed to this watcher without waking its task.
    inline_handler: Arc<OnceLock<Box<InlineHandler>>>,
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").field("number", &self.id).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct MailboxState {
    wakes: VecDeque<Wake>,
    has_missed_wakeups: bool,
    waker: Option<Waker>,
    /// The watcher has been dropped.
    closed: bool,
}

impl Mailbox {
    /// Queues `wake` for the watcher, and returns the waker of its task, which the caller must wake. Returns `wake` as
    /// the error if the watcher has been dropped.
    fn push_and_take_waker(&self, wake: Wake) -> Result<Option<Waker>, Wake> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(wake);
        }
        if state.wakes.len() < MAILBOX_CAPACITY || matches!(wake, Wake::Granted(_)) {
            state.wakes.push_back(wake);
        } else {
            state.has_missed_wakeups = true;
        }
        Ok(state.waker.take())
    }
}

/// The receiving end of a mailbox.
struct MailboxReceiver {
    mailbox: Arc<Mailbox>,
    /// Releases a queue grant that is still unread when the watcher is dropped.
    release_grant: Box<dyn Fn(Turn) + Send>,
    fork_guard: ForkGuard,
}

impl MailboxReceiver {
    fn poll(&self, cx: &Context<'_>) -> Poll<Option<Wake>> {
        let mut state = self.mailbox.state.lock();
        if std::mem::take(&mut state.has_missed_wakeups) {
            state.wakes.retain(|wake| matches!(wake, Wake::Granted(_)));
            return Poll::Ready(Some(Wake::Missed));
        }
        if let Some(wake) = state.wakes.pop_front() {
            return Poll::Ready(Some(wake));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for MailboxReceiver {
    fn drop(&mut self) {
        // Do not lock the mailbox in a forked child. If another thread held the lock during the fork, nothing would
        // ever unlock it.
        if self.fork_guard.is_forked() {
            return;
        }
        let unread = {
            let mut state = self.mailbox.state.lock();
            state.closed = true;
            std::mem::take(&mut state.wakes)
        };
        for wake in unread {
            if let Wake::Granted(grant) = wake {
                (self.release_grant)(grant);
            }
        }
    }
}

impl Broadcast {
    /// Notifies every watcher that `key` may be free or, if it is the key of a waitlist, that the lock has waiters.
    pub(crate) fn notify_freed(&self, key: &Arc<str>) {
        let wake = match key.split_once(ON_DEMAND_KEY_SEPARATOR) {
            Some((lock, _)) => Wake::Wanted(lock.into()),
            None => Wake::Freed(Arc::clone(key)),
        };
        self.notify_all_except(0, &wake);
    }

    /// Notifies every watcher except the one with this ID.
    pub(crate) fn notify_all_except(&self, id: u64, wake: &Wake) {
        let mut wakers = Vec::new();
        self.lock_mailboxes().retain(|watcher| {
            let Some(mailbox) = watcher.upgrade() else { return false };
            if mailbox.id != id {
                wakers.extend(mailbox.push_and_take_waker(wake.clone()).ok().flatten());
            }
            true
        });
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Notifies the watcher with this ID. `Err` if there is none.
    pub(crate) fn notify_watcher(&self, id: u64, wake: Wake) -> Result<(), Wake> {
        let Some(mailbox) = self.mailbox(id) else { return Err(wake) };
        if let Some(waker) = mailbox.push_and_take_waker(wake)? {
            waker.wake();
        }
        Ok(())
    }

    /// Like [`Self::notify_watcher`], but if the watcher has an inline handler, calls that on the current thread
    /// instead of waking the watcher's task. The handler may invoke the application's wakers, so call this only where
    /// that is safe.
    pub(crate) fn deliver_inline_or_notify_watcher(&self, id: u64, wake: Wake) -> Result<(), Wake> {
        let Some(mailbox) = self.mailbox(id) else { return Err(wake) };
        match mailbox.inline_handler.get() {
            Some(handler) => handler(wake).or_else(|wake| self.notify_watcher(id, wake)),
            None => self.notify_watcher(id, wake),
        }
    }

    fn mailbox(&self, id: u64) -> Option<Arc<Mailbox>> {
        self.lock_mailboxes().iter().filter_map(Weak::upgrade).find(|mailbox| mailbox.id == id)
    }

    /// Notifies every watcher that it may have missed wakeups.
    pub(crate) fn notify_missed_wakeups(&self) {
        let mut wakers = Vec::new();
        self.lock_mailboxes().retain(|watcher| {
            let Some(mailbox) = watcher.upgrade() else { return false };
            let mut state = mailbox.state.lock();
            state.has_missed_wakeups = true;
            wakers.extend(state.waker.take());
            true
        });
        wakers.into_iter().for_each(Waker::wake);
    }

    /// A stream of wakeups, for a store that makes no queue grants.
    pub(crate) fn watch(&self) -> Watch {
        self.watch_with_grants(|_| ())
    }

    /// A stream of wakeups and queue grants. Grants that are unread when it is dropped are passed to `release_grant`.
    pub(crate) fn watch_with_grants(&self, release_grant: impl Fn(Turn) + Send + 'static) -> Watch {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let inline_handler = Arc::default();
        let mailbox =
            Arc::new(Mailbox { id, state: Mutex::default(), inline_handler: Arc::clone(&inline_handler) });
        let mut watchers = self.lock_mailboxes();
        // Prune dropped watchers here too, in case no wakeup is ever sent.
        watchers.retain(|watcher| watcher.strong_count() > 0);
        watchers.push(Arc::downgrade(&mailbox));
        drop(watchers);
        let reader =
            MailboxReceiver { mailbox, release_grant: Box::new(release_grant), fork_guard: ForkGuard::new() };
        Watch::new(move |cx| reader.poll(cx)).numbered(id).with_inline_handler_storage(inline_handler)
    }

    pub(crate) fn lock_mailboxes(&self) -> MutexGuard<'_, Vec<Weak<Mailbox>>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(watch: &mut Watch) -> Option<Wake> {
        match watch.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(wake) => wake,
            Poll::Pending => None,
        }
    }

    #[test]
    fn a_full_mailbox_reports_missed_wakeups() {
        let broadcast = Broadcast::default();
        let mut watch = broadcast.watch();
        let key = Arc::from("k");
        (0..=MAILBOX_CAPACITY).for_each(|_| broadcast.notify_freed(&key));
        assert_eq!((next(&mut watch), next(&mut watch)), (Some(Wake::Missed), None));
        broadcast.notify_freed(&key);
        assert_eq!((next(&mut watch), next(&mut watch)), (Some(Wake::Freed(key)), None));
    }

    #[test]
    fn dropped_watchers_are_pruned_even_if_nothing_is_sent() {
        let broadcast = Broadcast::default();
        (0..1_000).for_each(|_| drop(broadcast.watch()));
        assert!(broadcast.lock_mailboxes().len() <= 1);
    }
}

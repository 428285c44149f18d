//! Hints inside one process. Each watcher has a mailbox of limited size, which reports that it has dropped
//! hints.
//!
//! Invariant: only hints are dropped. A grant reaches its watcher, or the lease is released.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use std::task::{Context, Poll, Waker};

use crate::lease::Turn;
use crate::rt::fork::Process;
use crate::rt::sync::Mutex;
use crate::store::contract::watch::Direct;
use crate::store::contract::{Wake, Watch};

const MOST: usize = 1024;

#[derive(Clone, Debug, Default)]
pub(crate) struct Broadcast(Arc<Mutex<Vec<Weak<Mailbox>>>>);

pub(crate) struct Mailbox {
    /// No other mailbox of this process has this number.
    number: u64,
    mail: Mutex<Mail>,
    /// Takes messages for this watcher alone at once.
    direct: Arc<OnceLock<Box<Direct>>>,
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").field("number", &self.number).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Mail {
    wakes: VecDeque<Wake>,
    missed: bool,
    waker: Option<Waker>,
    /// The watcher is gone.
    closed: bool,
}

impl Mailbox {
    /// Adds `wake`, and returns the waker of the watcher's task. `Err` if the watcher is gone.
    fn put(&self, wake: Wake) -> Result<Option<Waker>, Wake> {
        let mut mail = self.mail.lock();
        if mail.closed {
            return Err(wake);
        }
        if mail.wakes.len() < MOST || matches!(wake, Wake::Granted(_)) {
            mail.wakes.push_back(wake);
        } else {
            mail.missed = true;
        }
        Ok(mail.waker.take())
    }
}

/// The reading end of a mailbox.
struct Reader {
    mailbox: Arc<Mailbox>,
    /// Releases a lease that was granted to a watcher that is gone.
    give_back: Box<dyn Fn(Turn) + Send>,
    process: Process,
}

impl Reader {
    fn poll(&self, cx: &Context<'_>) -> Poll<Option<Wake>> {
        let mut mail = self.mailbox.mail.lock();
        if std::mem::take(&mut mail.missed) {
            mail.wakes.retain(|wake| matches!(wake, Wake::Granted(_)));
            return Poll::Ready(Some(Wake::Missed));
        }
        if let Some(wake) = mail.wakes.pop_front() {
            return Poll::Ready(Some(wake));
        }
        mail.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // A forked child has no thread that could unlock the mailbox if it was locked during the fork.
        if self.process.is_forked() {
            return;
        }
        let unread = {
            let mut mail = self.mailbox.mail.lock();
            mail.closed = true;
            std::mem::take(&mut mail.wakes)
        };
        for wake in unread {
            if let Wake::Granted(turn) = wake {
                (self.give_back)(turn);
            }
        }
    }
}

impl Broadcast {
    /// Tells every watcher that `key` may be free.
    pub(crate) fn send(&self, key: &Arc<str>) {
        self.tell_others(0, &Wake::Freed(Arc::clone(key)));
    }

    /// Tells every watcher except the one with this number.
    pub(crate) fn tell_others(&self, number: u64, wake: &Wake) {
        let mut wakers = Vec::new();
        self.watchers().retain(|watcher| {
            let Some(mailbox) = watcher.upgrade() else { return false };
            if mailbox.number != number {
                wakers.extend(mailbox.put(wake.clone()).ok().flatten());
            }
            true
        });
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Tells the watcher with this number; `Err` if there is none.
    pub(crate) fn tell(&self, number: u64, wake: Wake) -> Result<(), Wake> {
        let Some(mailbox) = self.mailbox(number) else { return Err(wake) };
        if let Some(waker) = mailbox.put(wake)? {
            waker.wake();
        }
        Ok(())
    }

    /// The same, without a detour over the watcher's task if the watcher takes messages at once. Call it only where the
    /// application's wakers may be called.
    pub(crate) fn tell_at_once(&self, number: u64, wake: Wake) -> Result<(), Wake> {
        let Some(mailbox) = self.mailbox(number) else { return Err(wake) };
        match mailbox.direct.get() {
            Some(take) => take(wake).or_else(|wake| self.tell(number, wake)),
            None => self.tell(number, wake),
        }
    }

    fn mailbox(&self, number: u64) -> Option<Arc<Mailbox>> {
        self.watchers().iter().filter_map(Weak::upgrade).find(|mailbox| mailbox.number == number)
    }

    /// Tells every watcher that some hints were missed.
    pub(crate) fn miss(&self) {
        let mut wakers = Vec::new();
        self.watchers().retain(|watcher| {
            let Some(mailbox) = watcher.upgrade() else { return false };
            let mut mail = mailbox.mail.lock();
            mail.missed = true;
            wakers.extend(mail.waker.take());
            true
        });
        wakers.into_iter().for_each(Waker::wake);
    }

    /// A stream of hints for a store that has no queue.
    pub(crate) fn watch(&self) -> Watch {
        self.watch_turns(|_| ())
    }

    /// A stream of hints and grants. Grants that are unread when it is dropped go to `give_back`.
    pub(crate) fn watch_turns(&self, give_back: impl Fn(Turn) + Send + 'static) -> Watch {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let direct = Arc::default();
        let mailbox = Arc::new(Mailbox { number, mail: Mutex::default(), direct: Arc::clone(&direct) });
        let mut watchers = self.watchers();
        // If no hint is ever sent, only this removes the watchers that are gone.
        watchers.retain(|watcher| watcher.strong_count() > 0);
        watchers.push(Arc::downgrade(&mailbox));
        drop(watchers);
        let reader = Reader { mailbox, give_back: Box::new(give_back), process: Process::this() };
        Watch::new(move |cx| reader.poll(cx)).numbered(number).with_direct(direct)
    }

    pub(crate) fn watchers(&self) -> MutexGuard<'_, Vec<Weak<Mailbox>>> {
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
    fn what_does_not_fit_is_said_to_be_missed() {
        let hints = Broadcast::default();
        let mut watch = hints.watch();
        let key = Arc::from("k");
        (0..=MOST).for_each(|_| hints.send(&key));
        assert_eq!((next(&mut watch), next(&mut watch)), (Some(Wake::Missed), None));
        hints.send(&key);
        assert_eq!((next(&mut watch), next(&mut watch)), (Some(Wake::Freed(key)), None));
    }

    #[test]
    fn watchers_that_are_gone_leave_nothing_even_where_nothing_is_sent() {
        let hints = Broadcast::default();
        (0..1_000).for_each(|_| drop(hints.watch()));
        assert!(hints.watchers().len() <= 1);
    }
}

//! Waiters that hear of their turns on the connection of their own runtime, which saves them the way through the keeper.
//!
//! Invariant: a runtime that is blocked keeps no key from others. The keeper watches it while one of its tasks waits, and asks
//! in the place of those that may have missed their turn.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::RuntimeMetrics;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Connection;
use crate::lease::{Acquired, Lease, Owner, Turn, Waiting};
use crate::rt::sync::Mutex;
use crate::store::backend::redis::RedisStore;
use crate::store::contract::Wake;
use crate::time::Moment;

/// How often the keeper looks at a runtime whose tasks wait.
const LOOK: Duration = Duration::from_millis(10);
/// After so many looks without a waiter it stops until there is one again.
const QUIET: u32 = 100;
/// And then it looks whether the connection is still there.
const LONGEST: Duration = Duration::from_secs(60);

pub(crate) struct Waiters {
    /// The channel on which the runtime hears of turns.
    pub(crate) channel: String,
    of: Mutex<HashMap<Owner, (Lease, Waiting)>>,
    is_watched: AtomicBool,
    /// There is a waiter again, or the connection has ended.
    changed: Notify,
}

impl Waiters {
    pub(super) fn new(channel: String) -> Self {
        Self { channel, of: Mutex::default(), is_watched: AtomicBool::new(true), changed: Notify::new() }
    }

    /// `lease` is about to be asked for, and may get a place in the queue.
    pub(crate) fn add(&self, lease: &Lease, waiting: Waiting) {
        self.of.lock().insert(lease.owner, (lease.clone(), waiting));
        if !self.is_watched.load(Ordering::Acquire) {
            self.changed.notify_one();
        }
    }

    /// The owner has no place in the queue any more, or its turn has come.
    pub(crate) fn remove(&self, owner: Owner) {
        self.of.lock().remove(&owner);
    }

    pub(super) fn end(&self) {
        self.changed.notify_one();
    }

    /// Forgets those whose places have run out, since their callers have gone. Returns whether there are others.
    fn has_any(&self) -> bool {
        let (now, mut of) = (Moment::now(), self.of.lock());
        of.retain(|_, (_, waiting)| now < waiting.asked + waiting.stays);
        !of.is_empty()
    }

    /// Those that have waited for longer than a look.
    fn take_old(&self) -> Vec<(Lease, Waiting)> {
        let (now, mut of) = (Moment::now(), self.of.lock());
        of.extract_if(|_, (_, waiting)| waiting.asked + LOOK < now).map(|(_, waiter)| waiter).collect()
    }
}

/// Watches the runtime for as long as it has its connection. Runs on the keeper.
pub(super) async fn watch(waiters: Weak<Waiters>, of: Weak<Connection>, runtime: RuntimeMetrics) {
    let (mut before, mut quiet) = (Vec::new(), 0);
    loop {
        sleep(LOOK).await;
        let Some((waiters, connection)) = waiters.upgrade().zip(of.upgrade()) else { return };
        // The number is even while a worker runs tasks. The time is that of all its tasks which have let others run.
        let look =
            |worker| (runtime.worker_park_unpark_count(worker), runtime.worker_total_busy_duration(worker));
        let now: Vec<_> = (0..runtime.num_workers()).map(look).collect();
        // A worker that is blocked may be the one that would have received the message.
        let is_blocked = before.iter().zip(&now).any(|(before, now)| before == now && now.0 % 2 == 0);
        before = now;
        quiet = if waiters.has_any() { 0 } else { quiet + 1 };
        if is_blocked {
            for (lease, waiting) in waiters.take_old() {
                tokio::spawn(Arc::clone(&connection).ask_in_place(Arc::clone(&waiters), lease, waiting));
            }
        }
        if quiet > QUIET {
            drop(connection);
            waiters.is_watched.store(false, Ordering::Release);
            // One that was added just before has not seen this.
            if !waiters.has_any() {
                timeout(LONGEST, waiters.changed.notified()).await.ok();
            }
            waiters.is_watched.store(true, Ordering::Release);
            quiet = 0;
        }
    }
}

impl Connection {
    /// Asks for `lease` once more. From then on the keeper hears of its turn. If it has come already, the caller is told, and
    /// the key goes back unless it answers at once.
    async fn ask_in_place(self: Arc<Self>, waiters: Arc<Waiters>, lease: Lease, waiting: Waiting) {
        let sent = Moment::now();
        let answer = match self.link().await {
            Ok(link) => RedisStore(Arc::clone(&self)).join_over(link, &lease, waiting).await,
            Err(error) => Err(error),
        };
        match answer {
            Ok(Acquired::Granted { token, remaining }) => {
                // Only a part may be left of a turn that came long ago.
                let asked = waiting.asked.min(sent + remaining - lease.ttl);
                let mut turn = Turn::new(lease.key, lease.owner, token, asked);
                turn.others_wait = true;
                self.tell(waiting.watch, Wake::Granted(turn));
            }
            Ok(_) => {}
            Err(_) => waiters.add(&lease, waiting),
        }
    }
}

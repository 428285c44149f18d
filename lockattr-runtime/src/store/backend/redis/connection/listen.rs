//! Messages that the server sends: which locks were released, which waiter has its turn, and that others wait.
//!
//! Invariant: if a waiter has gone when its turn comes, the lease goes back at once.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use redis::{PushInfo, PushKind, Value};

use super::{Connection, LONGEST_PAUSE, State};
use crate::lease::{Owner, Turn};
use crate::store::backend::redis::link::Link;
use crate::store::backend::redis::{RedisStore, codec, error};
use crate::store::contract::{Store as _, Wake, Watch};

impl Connection {
    /// The stream of turns, and of hints that other processes have released a key. Only the server can say whether
    /// the user may subscribe; if not, the stream says once that something was missed, and then nothing more.
    pub(crate) fn watch(self: &Arc<Self>) -> Option<Watch> {
        if self.is_forked() {
            return None;
        }
        let keeper = self.keeper().ok()?;
        let connection = Arc::clone(self);
        // First, so that it hears when the subscription begins.
        let watch = self.hints.watch_turns(move |turn| connection.give_back(turn));
        if !self.watched.swap(true, Ordering::AcqRel) {
            keeper.spawn(listen_again(Arc::downgrade(self)));
        }
        Some(watch)
    }

    /// Whether this process hears of its turns.
    pub(crate) fn is_listening(&self) -> bool {
        matches!(&*self.state(), State::Up(link) if link.listening.load(Ordering::Acquire))
    }

    /// The channel on which the keeper hears of turns.
    pub(crate) fn turns(&self) -> &str {
        &self.turns
    }

    /// `owner` waits no longer, and nobody has to ask for it.
    pub(crate) fn forget(&self, owner: Owner) {
        if !self.is_forked()
            && let State::Up(link) = &*self.state()
        {
            link.near.forget(owner);
        }
    }

    /// Whether the server has refused the subscription, as far as it was tried.
    pub(crate) fn is_deaf(&self) -> bool {
        self.deaf.load(Ordering::Relaxed)
    }

    pub(super) async fn listen(self: &Arc<Self>, link: &Link) {
        if link.subscribed.swap(true, Ordering::AcqRel) {
            return;
        }
        match link.subscribe(&[&self.channel, &self.turns]).await {
            Ok(()) => self.deaf.store(false, Ordering::Relaxed),
            // The connection may have broken before it became the current one.
            Err(error) if error.is_io_error() => return self.lose_and_listen_again(link.number),
            Err(error) => {
                let why = error::of_connecting(&error);
                self.deaf.store(true, Ordering::Relaxed);
                tracing::debug!(
                    store = "redis",
                    why,
                    "no hints of released locks; waiters ask again instead"
                );
            }
        }
        self.miss();
    }

    /// A process that only listens would not notice that the connection broke, and would miss everything until its
    /// next request.
    pub(crate) fn lose_and_listen_again(self: &Arc<Self>, number: u64) {
        self.lose(number);
        if self.watched.load(Ordering::Acquire)
            && let Ok(keeper) = self.keeper()
        {
            keeper.spawn(listen_again(Arc::downgrade(self)));
        }
    }

    /// Passes on what the server says to the watch with this number.
    pub(super) fn tell(self: &Arc<Self>, watch: u64, wake: Wake) {
        if let Err(Wake::Granted(turn)) = self.hints.tell_at_once(watch, wake) {
            self.give_back(turn);
        }
    }

    /// The server may have said something that nobody has heard. This makes every waiter ask once.
    pub(super) fn miss(&self) {
        self.hints.miss();
    }

    fn give_back(self: &Arc<Self>, turn: Turn) {
        let Ok(keeper) = self.keeper() else { return };
        let store = RedisStore(Arc::clone(self));
        keeper.spawn(async move {
            // If this fails, the lease ends when it expires.
            store.release(&turn.into_lease(), None).await.ok();
        });
    }
}

/// Connects again and again until it succeeds: a process that only listens sends no request that would do it.
async fn listen_again(connection: Weak<Connection>) {
    while let Some(connection) = connection.upgrade() {
        if let Ok(link) = connection.link().await {
            connection.listen(&link).await;
            return;
        }
        drop(connection);
        tokio::time::sleep(LONGEST_PAUSE).await;
    }
}

/// Passes on what the server sends. The connection's task calls it, so it must not block.
pub(super) fn received(connection: &Weak<Connection>, number: u64, push: &PushInfo) -> Result<(), ()> {
    let connection = connection.upgrade().ok_or(())?;
    match (&push.kind, &push.data[..]) {
        (PushKind::Disconnection, _) => connection.lose_and_listen_again(number),
        (PushKind::Message, [Value::BulkString(channel), Value::BulkString(message)]) => {
            let Ok(message) = std::str::from_utf8(message) else { return Ok(()) };
            if *channel != connection.turns.as_bytes() {
                connection.hints.send(&Arc::from(message));
            } else if let Some((watch, wake)) = codec::told(message) {
                connection.tell(watch, wake);
            }
        }
        _ => {}
    }
    Ok(())
}

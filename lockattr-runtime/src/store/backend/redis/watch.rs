//! Messages that the server sends: which locks were released, which waiter has its turn, and that others wait.
//!
//! Invariant: if a waiter has gone when its turn comes, the lease goes back at once.

use std::sync::Arc;

use super::connection::Connection;
use super::connection::transport::node::Watcher;
use super::records::locks;
use crate::lease::Turn;
use crate::store::contract::Watch;

/// The stream of turns, and of hints that other processes have released a key. Only the server can say whether
/// the user may subscribe; if not, the stream says once that something was missed, and then nothing more.
pub(super) fn watch(connection: &Arc<Connection>) -> Option<Watch> {
    let node = &connection.node;
    if node.is_forked() {
        return None;
    }
    let keeper = node.keeper().ok()?;
    let watcher = Arc::clone(connection);
    // First, so that it hears when the subscription begins.
    let watch = node.hints.watch_turns(move |turn| Arc::clone(&watcher).give_back(turn));
    node.subscribe(keeper, Arc::<Connection>::downgrade(connection));
    Some(watch)
}

impl Watcher for Connection {
    fn give_back(self: Arc<Self>, turn: Turn) {
        let Ok(keeper) = self.node.keeper().cloned() else { return };
        keeper.spawn(async move {
            // If this fails, the lease ends when it expires.
            locks::release(&self, &turn.into_lease(), None).await.ok();
        });
    }
}

//! Messages that the server sends: which locks were released, which waiter has its turn, and that others wait.
//!
//! Invariant: if a waiter has gone when its turn comes, the lease goes back at once.

use std::sync::Arc;

use super::connection::Connection;
use super::connection::transport::waiters::{Waiters, Watcher};
use super::records::locks;
use crate::lease::{Acquired, Lease, Turn, Waiting};
use crate::store::contract::{Wake, Watch};
use crate::time::Moment;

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

    fn rejoin(self: Arc<Self>, waiters: Arc<Waiters>, lease: Lease, waiting: Waiting) {
        tokio::spawn(ask_in_place(self, waiters, lease, waiting));
    }
}

/// Asks for `lease` once more. From then on the keeper hears of its turn. If it has come already, the caller is told, and
/// the key goes back unless it answers at once.
async fn ask_in_place(connection: Arc<Connection>, waiters: Arc<Waiters>, lease: Lease, waiting: Waiting) {
    let sent = Moment::now();
    let answer = match connection.node.link().await {
        Ok(link) => locks::join_over(&connection, link, &lease, waiting).await,
        Err(error) => Err(error),
    };
    match answer {
        Ok(Acquired::Granted { token, remaining }) => {
            // Only a part may be left of a turn that came long ago.
            let asked = waiting.asked.min(sent + remaining - lease.ttl);
            let mut turn = Turn::new(lease.key, lease.owner, token, asked);
            turn.others_wait = true;
            connection.node.tell(waiting.watch, Wake::Granted(turn));
        }
        Ok(_) => {}
        Err(_) => waiters.add(&lease, waiting),
    }
}

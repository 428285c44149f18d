//! Notifications from the server: released locks, queue grants, and that others are waiting.
//!
//! Invariant: a queue grant whose waiter has gone is released at once.

use std::sync::Arc;

use super::connection::StoreConnection;
use super::connection::transport::node::UnclaimedGrantReleaser;
use super::records::locks;
use crate::lease::Turn;
use crate::store::contract::Watch;

/// The stream of queue grants, and of wakeups for keys that other processes released. If the server rejects the
/// subscription, the stream yields one `Wake::Missed` and nothing more.
pub(super) fn subscribe_to_wakeups(connection: &Arc<StoreConnection>) -> Option<Watch> {
    let node = &connection.node;
    if node.is_forked() {
        return None;
    }
    let keeper = node.get_or_start_keeper().ok()?;
    let releaser = Arc::clone(connection);
    // The watch is created before subscribing, so that it receives the wakeup that is sent when the subscription
    // starts.
    let watch = node
        .wakeups
        .watch_with_grants(move |queue_grant| Arc::clone(&releaser).release_unclaimed(queue_grant));
    node.enable_subscriptions(keeper, Arc::<StoreConnection>::downgrade(connection));
    Some(watch)
}

impl UnclaimedGrantReleaser for StoreConnection {
    fn release_unclaimed(self: Arc<Self>, queue_grant: Turn) {
        let Ok(keeper) = self.node.get_or_start_keeper().cloned() else { return };
        keeper.spawn_detached(async move {
            // If this fails, the lease ends when it expires.
            locks::release(&self, &queue_grant.into_lease_for_release(), None).await.ok();
        });
    }
}

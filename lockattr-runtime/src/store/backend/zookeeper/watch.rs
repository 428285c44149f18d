//! Watches all markers for deletions.

use std::sync::Arc;

use zookeeper_client::{AddWatchMode, EventType};

use super::codec;
use super::records::ZooKeeperCells;
use crate::error::StoreError;
use crate::store::support::broadcast::Broadcast;

/// Sends a wakeup whenever a marker is deleted. Returns an error once the connection breaks, because the driver does
/// not restore a persistent watch by itself.
pub(super) async fn send_wakeups_until_error(records: Arc<ZooKeeperCells>, wakeups: Broadcast) -> StoreError {
    // Use a dedicated session. The watch keeps its session open, so on a pooled session it would keep that session's
    // markers from expiring.
    let client = match records.connection.open_unpooled_session().await {
        Ok(client) => client,
        Err(error) => return error,
    };

    let marks = records.codec.markers_path();
    let mut watch = match client.watch(&marks, AddWatchMode::PersistentRecursive).await {
        Ok(watch) => watch,
        Err(error) => return StoreError::refused(error),
    };

    // The watch does not report releases from before it was set, so make every waiter retry once.
    wakeups.notify_missed_wakeups();

    loop {
        let event = watch.changed().await;
        match event.event_type {
            EventType::Session => return StoreError::refused("the watch connection closed"),
            EventType::NodeDeleted => {
                let name = event.path.strip_prefix(&marks).and_then(|path| path.strip_prefix('/'));
                if let Some(key) = name.and_then(codec::decode_key) {
                    wakeups.notify_freed(&key.into());
                }
            }
            _ => {}
        }
    }
}

//! Hears when marks go, by a watch on all of them.

use std::sync::Arc;

use zookeeper_client::{AddWatchMode, EventType};

use super::codec;
use super::records::Records;
use crate::error::StoreError;
use crate::store::support::broadcast::Broadcast;

/// Sends hints until the connection breaks, and returns the reason. The driver does not renew such a watch by itself.
pub(super) async fn listen(records: Arc<Records>, hints: Broadcast) -> StoreError {
    // It would keep the marks of a session that it shares.
    let client = match records.connection.apart().await {
        Ok(client) => client,
        Err(error) => return error,
    };
    let marks = records.codec.marks();
    let mut watch = match client.watch(&marks, AddWatchMode::PersistentRecursive).await {
        Ok(watch) => watch,
        Err(error) => return StoreError::refused(error),
    };
    // The watch does not report earlier releases. This makes every waiter ask once.
    hints.miss();
    loop {
        let event = watch.changed().await;
        match event.event_type {
            EventType::Session => return StoreError::refused("the watch connection closed"),
            EventType::NodeDeleted => {
                let name = event.path.strip_prefix(&marks).and_then(|path| path.strip_prefix('/'));
                if let Some(key) = name.and_then(codec::key) {
                    hints.send(&key.into());
                }
            }
            _ => {}
        }
    }
}

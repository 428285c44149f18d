//! Adds a connection without making a request wait for a slow handshake.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use super::idle::InUse;
use super::{MOST, Pool, SLOW_CONNECT};
use crate::rt::future::race;
use crate::store::support::sql::login::NotConnected;
use crate::store::support::sql::server::Server;

impl<DB: Server> Pool<DB> {
    /// Returns a new connection, or one that another request frees first. The handshake then finishes in the background.
    pub(super) async fn grow(
        self: &Arc<Self>,
        is_urgent: bool,
    ) -> Result<InUse<DB::Connection>, NotConnected> {
        let this = Arc::clone(self);
        let mut connect = Box::pin(async move { this.login.connect(|| this.idle_list.clear()).await });
        let reuse = pin!(async {
            tokio::time::sleep(SLOW_CONNECT).await;
            if let Ok(permit) = Arc::clone(&self.handshakes).acquire_owned().await
                && let Ok(connection) = self.idle_list.next(is_urgent).await
            {
                return (connection, permit);
            }
            pending().await
        });
        let (connection, permit) = match race(reuse, &mut connect).await {
            Ok(reused) => reused,
            Err(connected) => return connected.map(|connection| self.idle_list.add(connection)),
        };
        let idle_list = self.idle_list.clone();
        tokio::spawn(async move {
            if let Ok(connection) = connect.await
                && idle_list.open() < MOST
            {
                idle_list.add(connection).give_back();
            }
            drop(permit);
        });
        Ok(connection)
    }
}

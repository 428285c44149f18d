//! Adds a connection without making a request wait for a slow handshake.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use super::idle::PoolConnection;
use super::{Pool, SLOW_CONNECT_THRESHOLD};
use crate::rt::future::run_until_interrupted;
use crate::store::support::sql::driver::SqlDriver;
use crate::store::support::sql::login::{ConnectError, Session};

impl<DB: SqlDriver> Pool<DB> {
    /// Opens a new connection. If connecting is slow and another request frees a connection first, returns that one
    /// instead, and finishes connecting in the background.
    pub(super) async fn connect_or_reuse_if_connect_is_slow(
        self: &Arc<Self>,
        is_urgent: bool,
    ) -> Result<PoolConnection<Session<DB>>, ConnectError> {
        let this = Arc::clone(self);
        let mut connect =
            Box::pin(
                async move { this.connector.connect_to_primary(|| this.connections.close_idle()).await },
            );
        let reuse = pin!(async {
            tokio::time::sleep(SLOW_CONNECT_THRESHOLD).await;
            if let Ok(permit) = Arc::clone(&self.background_connect_permits).acquire_owned().await
                && let Ok(connection) = self.connections.wait_for_connection(is_urgent).await
            {
                return (connection, permit);
            }
            pending().await
        });
        let (connection, permit) = match run_until_interrupted(&mut connect, reuse).await {
            Ok(reused) => reused,
            Err(connected) => {
                return connected
                    .map(|connection| self.connections.add_checked_out_and_close_possibly_dead(connection));
            }
        };
        let idle_list = self.connections.clone();
        let max_connections = self.max_connections;
        tokio::spawn(async move {
            if let Ok(connection) = connect.await
                && idle_list.idle_and_in_use_count() < max_connections
            {
                idle_list.add_checked_out_and_close_possibly_dead(connection).return_to_pool();
            }
            drop(permit);
        });
        Ok(connection)
    }
}

//! Returns suspects to the pool if they still work. These are idle connections set aside after a silence or an I/O
//! error.
//!
//! A new connection is preferred, because a former primary may respond to pings and yet commit nothing. But the server may
//! be full or the credentials provider down, and then these are the only ones.

use std::time::Duration;

use sqlx::Connection as _;
use tokio::time::timeout;

use super::{MAX_CONNECTIONS, Pool};
use crate::store::support::sql::driver::SqlDriver;

impl<DB: SqlDriver> Pool<DB> {
    /// Pings the suspects in the background, and returns whether there were any. Meanwhile they count as in use.
    pub(super) fn check_suspects(&self, ping_timeout: Duration) -> bool {
        let suspects = self.idle_list.take_suspects();
        let has_suspects = !suspects.is_empty();
        for mut suspect in suspects {
            let idle_list = self.idle_list.clone();
            tokio::spawn(async move {
                let response = timeout(ping_timeout, suspect.ping()).await;
                if matches!(response, Ok(Ok(()))) && idle_list.open_count() <= MAX_CONNECTIONS {
                    suspect.return_to_pool();
                }
            });
        }
        has_suspects
    }
}

//! Keeps a URL with several hosts from going back to a former primary, which is writable again after a restart.

use std::time::Duration;

use futures_util::future::join_all;
use sqlx::Connection as _;
use tokio::time::timeout;

use super::dial::{self, CONNECT_TIMEOUT};
use super::driver::{Options, SqlDriver};
use super::{MarkerRequest, TableName};
use crate::rt::sync::Mutex;
use crate::time::Moment;

const OTHER_HOST_TIMEOUT: Duration = Duration::from_secs(2);
/// For how long an earlier epoch is rejected on the strength of memory alone. Any longer would block a deliberate restore.
const REJECTION_TIME: Duration = Duration::from_secs(60);

pub(super) struct FormerPrimaryCheck {
    table: TableName,
    last_accepted: Mutex<Option<Primary>>,
}

struct Primary {
    host: usize,
    cluster: i64,
    epoch: i64,
    /// When another host was first rejected in favour of this one.
    missed_since: Option<Moment>,
}

impl FormerPrimaryCheck {
    pub(super) fn new(table: TableName) -> Self {
        Self { table, last_accepted: Mutex::default() }
    }

    /// Fails with the reason if the writable server at index `host` must not be used. `others` are yet to be tried.
    pub(super) async fn accept<DB: SqlDriver>(
        &self,
        connection: &mut DB::Connection,
        host: usize,
        others: Vec<&Options<DB>>,
    ) -> Result<(), &'static str> {
        let read = DB::fetch(connection, DB::marker_sql(MarkerRequest::Read, &self.table, true));
        let rows = timeout(CONNECT_TIMEOUT, read).await.map_err(|_| "no response after the login")?;
        let rows = rows.unwrap_or_default();
        let get = |column| DB::last_integer(&rows, column);
        let Some((cluster, epoch)) = get("cluster").zip(get("server_epoch")) else { return Ok(()) };

        if let Some(later) = &mut *self.last_accepted.lock()
            && later.host != host
            && later.cluster == cluster
            && later.epoch > epoch
            && Moment::now().since(*later.missed_since.get_or_insert_with(Moment::now)) < REJECTION_TIME
        {
            return Err("a former primary, which this process rejects for a minute; stop it");
        }

        if get("has_restarted") == Some(1)
            && let Some(query) = &DB::later_marker_sql(&self.table, cluster, epoch)
        {
            // A standby that was promoted for a drill has a later timeline too, but no such marker.
            let has_later_marker = |options| async move {
                let mut other = dial::connect::<DB>(options, true, OTHER_HOST_TIMEOUT).await?.ok()??;
                let rows = DB::fetch(&mut other, query.clone()).await;
                other.close().await.ok();
                rows.ok()?.pop().map(drop)
            };
            let queries: Vec<_> = others
                .into_iter()
                .map(|other| timeout(OTHER_HOST_TIMEOUT, has_later_marker(other)))
                .collect();
            if join_all(queries).await.contains(&Ok(Some(()))) {
                return Err("a former primary; stop it");
            }
        }

        *self.last_accepted.lock() = Some(Primary { host, cluster, epoch, missed_since: None });
        Ok(())
    }
}

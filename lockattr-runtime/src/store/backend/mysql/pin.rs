//! Pins the records of a lock in a transaction of the application.

use sqlx::mysql::MySqlConnection;
use sqlx::{AssertSqlSafe, Executor as _};

use super::{MySqlStore, done, error, queries};
use crate::error::StoreError;
use crate::lease::Lease;
use crate::store::contract::pin::Pins;
use crate::store::support::sql::Urgency;

impl Pins for MySqlStore {
    type Connection = MySqlConnection;

    async fn keep(&self, leases: &[Lease], transaction: &mut MySqlConnection) -> Result<bool, StoreError> {
        let (count, table) = (leases.len(), &self.0.table);
        let mut locking = sqlx::query(AssertSqlSafe(queries::pin(table, count))).persistent(false);
        let mut asking = sqlx::query(AssertSqlSafe(queries::pinned(table, count))).persistent(false);
        for lease in leases {
            let key = lease.key.as_bytes();
            locking = locking.bind(key);
            asking = asking.bind(key).bind(lease.owner.as_uuid().as_bytes().as_slice());
        }
        let asked = async {
            transaction.fetch_all(locking).await?;
            transaction.fetch_all(asking).await
        };
        match asked.await {
            Ok(rows) => Ok(done(&rows, "is_held")? == 1),
            Err(error) => error::of_pin(error, table).map_or(Ok(false), Err),
        }
    }
    async fn is_kept(&self, leases: &[Lease]) -> Result<bool, StoreError> {
        let table = &self.0.table;
        if done(&self.run(Urgency::First, queries::owned(table, leases)).await?, "is_owned")? == 0 {
            return Ok(false);
        }
        match self.ask(Urgency::First, queries::lock(table, leases.iter().map(|lease| &*lease.key))).await {
            Ok(_) => Ok(false),
            Err(failed) if error::is_locked(&failed) => Ok(true),
            Err(failed) => Err(error::of_request(failed, table)),
        }
    }
}

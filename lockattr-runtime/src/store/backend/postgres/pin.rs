//! Pins a lock's records in the application's transaction.

use sqlx::postgres::{PgConnection, Postgres};
use sqlx::{AssertSqlSafe, Executor as _, Row as _};

use super::{PostgresStore, error, queries};
use crate::error::StoreError;
use crate::lease::{FencingToken, Lease};
use crate::store::contract::pin::PinStore;
use crate::store::dispatch::Priority;
use crate::store::support::sql::SqlDriver as _;

impl PinStore for PostgresStore {
    type Connection = PgConnection;
    const NAME: &'static str = "postgres";

    async fn pin_leases_if_all_held(
        &self,
        leases: &[Lease],
        transaction: &mut PgConnection,
    ) -> Result<bool, StoreError> {
        let text = AssertSqlSafe(queries::pin_sql(&self.0.table, leases.len()));
        // Binding parameters prepares the statement. That is safe even behind a connection pooler, which does not
        // switch connections within a transaction.
        let mut query = sqlx::query(text).persistent(false);
        for lease in leases {
            query = query.bind(&*lease.key).bind(lease.owner.as_uuid().as_bytes().as_slice());
        }
        match transaction.fetch_one(query).await {
            Ok(row) => row.try_get("is_held").map_err(Postgres::undecodable_response_error),
            Err(error) => error::classify_pin_error(error, &self.0.table).map_or(Ok(false), Err),
        }
    }

    async fn is_pinned(&self, leases: &[Lease]) -> Result<bool, StoreError> {
        let rows = Priority::Renewal
            .scope(self.0.query_or_store_error(queries::is_pinned_sql(&self.0.table, leases)))
            .await?;
        rows.first()
            .ok_or_else(Postgres::unexpected_response_error)?
            .try_get("is_kept")
            .map_err(Postgres::undecodable_response_error)
    }
}

impl PostgresStore {
    /// Builds a statement that fails unless each key is held by the lease with the given last token. If it succeeds,
    /// the keys stay held until the transaction ends.
    pub(crate) fn pin_or_fail_statement(&self, keys: &[(&str, FencingToken)]) -> String {
        queries::pin_or_fail_sql(&self.0.table, keys)
    }
}

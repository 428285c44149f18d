//! Pins a lock's records in the application's transaction.

use sqlx::mysql::MySqlConnection;
use sqlx::{AssertSqlSafe, Executor as _};

use super::{MySqlStore, error, last_row_i64, queries};
use crate::error::StoreError;
use crate::lease::{FencingToken, Lease};
use crate::store::contract::pin::PinStore;
use crate::store::dispatch::Priority;

impl PinStore for MySqlStore {
    type Connection = MySqlConnection;
    const NAME: &'static str = "mysql";

    async fn pin_leases_if_all_held(
        &self,
        leases: &[Lease],
        transaction: &mut MySqlConnection,
    ) -> Result<bool, StoreError> {
        let (count, table) = (leases.len(), &self.0.table);
        let mut locking = sqlx::query(AssertSqlSafe(queries::share_lock_sql(table, count))).persistent(false);
        let mut checking = sqlx::query(AssertSqlSafe(queries::is_held_sql(table, count))).persistent(false);
        for lease in leases {
            let key = lease.key.as_bytes();
            locking = locking.bind(key);
            checking = checking.bind(key).bind(lease.owner.as_uuid().as_bytes().as_slice());
        }
        let result = async {
            transaction.fetch_all(locking).await?;
            transaction.fetch_all(checking).await
        };
        match result.await {
            Ok(rows) => Ok(last_row_i64(&rows, "is_held")? == 1),
            Err(error) => error::classify_pin_error(error, table).map_or(Ok(false), Err),
        }
    }
    async fn is_pinned(&self, leases: &[Lease]) -> Result<bool, StoreError> {
        let table = &self.0.table;
        if last_row_i64(
            &Priority::Renewal.scope(self.0.read_rows(queries::is_owned_sql(table, leases))).await?,
            "is_owned",
        )? == 0
        {
            return Ok(false);
        }
        match Priority::Renewal
            .scope(
                self.0
                    .query_read(queries::lock_rows_nowait_sql(table, leases.iter().map(|lease| &*lease.key))),
            )
            .await
        {
            Ok(_) => Ok(false),
            Err(failed) if error::is_row_lock_error(&failed) => Ok(true),
            Err(failed) => Err(error::query_error_to_store_error(failed, table)),
        }
    }
}

impl MySqlStore {
    /// A statement that locks the rows of `keys`, and fails unless each is held with its token. It names no
    /// owner, because the application may log it.
    pub(crate) fn pin_or_fail_statement(&self, keys: &[(&str, FencingToken)]) -> String {
        let is_held = |(key, token): &(&str, FencingToken)| {
            format!(
                "(select count(*) from {} where lock_key = {} and token = {token} and owner is not null \
                 and expires_at > {} lock in share mode)",
                self.0.table.quoted(),
                queries::bytes_literal(key),
                queries::CLOCK,
            )
        };
        // The statement fails by overflowing an integer, because `signal` cannot be conditional outside a stored
        // program. An overflow fails in every `sql_mode`, and its error quotes the expression, which contains the
        // advice. `set` is used because, unlike `select`, it fails even if the driver fetches no rows.
        format!(
            "set @lockattr_pin = (length('lockattr: the lock is not held any more; roll the transaction back') | ~0) \
             + if({}, 0, 1)",
            keys.iter().map(is_held).collect::<Vec<_>>().join(" and ")
        )
    }
}

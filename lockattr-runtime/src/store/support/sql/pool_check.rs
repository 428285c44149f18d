//! Rejects an application's pool whose `after_connect` would select another lock table than the store's connections use.
//!
//! Following the pool instead would move the locks, and so allow a second holder beside a process of an earlier release.

use std::pin::pin;

use sqlx::pool::PoolOptions;
use sqlx::{Connection as _, Database};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::TableName;
use super::dial::CONNECT_TIMEOUT;
use super::driver::{Options, SqlDriver};
use super::login_log::relay_warnings;
use crate::error::StoreError;

pub(super) struct PoolCheck<DB: Database> {
    /// For a private pool with the application's callbacks. Its own pool may be exhausted by the callers that wait for
    /// this check, and its connections belong to a runtime that a blocking call may have stopped.
    options: PoolOptions<DB>,
    table: TableName,
    passed: OnceCell<()>,
}

impl<DB: SqlDriver> PoolCheck<DB> {
    /// Returns `None` if the table's name has a schema.
    pub(super) fn try_new(pool: &sqlx::Pool<DB>, table: &TableName) -> Option<Self> {
        let options = pool.options().clone().min_connections(0).max_lifetime(None).idle_timeout(None);
        (!table.unquoted().contains('.')).then(|| Self {
            options,
            table: table.clone(),
            passed: OnceCell::new(),
        })
    }

    /// Compares the store's `connection` with one that has its `settings` and has run the callback, until that passes once.
    pub(super) async fn accept(
        &self,
        connection: &mut DB::Connection,
        settings: &Options<DB>,
    ) -> Result<(), StoreError> {
        let (name, word) = (self.table.unquoted(), DB::SCHEMA_WORD);
        let check = || async move {
            let remedy = format!("name the {word} in the store's options, as in `table(\"NAME.{name}\")`");
            match timeout(CONNECT_TIMEOUT, self.read_schemas(connection, settings)).await {
                Ok(Ok([own, pooled])) if own == pooled => Ok(()),
                Ok(Ok([own, pooled])) => Err(StoreError::refused(format!(
                    "the pool's `after_connect` selects the {word} `{pooled}`, but lockattr's connections skip it and \
                     use `{own}`; {remedy}, and stop all processes first if that moves existing locks"
                ))
                .not_retryable()),
                // The driver's message may include the settings, and so the password.
                Ok(Err(_)) | Err(_) => Err(StoreError::refused(format!(
                    "cannot find out which {word} the pool's `after_connect` selects, because a login or query failed \
                     or timed out; if that persists, {remedy}"
                ))),
            }
        };
        self.passed.get_or_try_init(check).await.copied()
    }

    async fn read_schemas(
        &self,
        connection: &mut DB::Connection,
        settings: &Options<DB>,
    ) -> Result<[String; 2], sqlx::Error> {
        let own = DB::read_schema(connection, &self.table).await?;
        let pool = self.options.clone().connect_lazy_with(settings.clone());
        let mut other = relay_warnings(pin!(pool.acquire())).await?.detach();
        let pooled = DB::read_schema(&mut other, &self.table).await;
        other.close().await.ok();
        Ok([own, pooled?])
    }
}

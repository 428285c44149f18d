//! The items that the statements of both servers use, and the connection that sends them.

use std::sync::Arc;
use std::time::Duration;

use sqlx::{AssertSqlSafe, Database, Executor};
use tokio::sync::Mutex;

#[path = "../../../lockattr-runtime/src/store/support/sql/table.rs"]
#[allow(dead_code, unused_imports, reason = "the runtime uses the rest")]
mod table;
pub(in crate::store) use table::TableName;

use super::Baseline;
use crate::lease::Lease;

pub(in crate::store) fn capped_micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}

pub(in crate::store) fn hex_encode(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// One connection, and the statements to send over it.
pub(crate) struct SqlBaseline<DB: Database> {
    pub(in crate::store) connection: Arc<Mutex<DB::Connection>>,
    pub(in crate::store) acquire: fn(&Lease) -> String,
    pub(in crate::store) release: fn(&Lease) -> String,
    pub(in crate::store) is_granted: fn(&[DB::Row]) -> bool,
}

impl<DB: Database> Clone for SqlBaseline<DB> {
    fn clone(&self) -> Self {
        Self { connection: Arc::clone(&self.connection), ..*self }
    }
}

impl<DB: Database> SqlBaseline<DB>
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
{
    async fn query(&self, text: String) -> Vec<DB::Row> {
        let mut connection = self.connection.lock().await;
        connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(text))).await.expect("the server answers")
    }
}

impl<DB: Database> Baseline for SqlBaseline<DB>
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
{
    async fn acquire(&self, lease: &Lease) {
        let rows = self.query((self.acquire)(lease)).await;
        assert!((self.is_granted)(&rows), "the key is free");
    }

    async fn release(&self, lease: &Lease) {
        assert!(!self.query((self.release)(lease)).await.is_empty(), "the lock was held");
    }
}

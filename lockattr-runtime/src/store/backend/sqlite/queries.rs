//! Counts and collects records. Each range is a separate request, so that renewals can use the connection in between.

use std::time::Duration;

use sqlx::sqlite::SqliteRow;
use sqlx::{AssertSqlSafe, Row as _};

use super::SqliteStore;
use super::error::{commit_error, pre_commit_error};
use super::records::{saturating_i64, saturating_nanos};
use crate::error::StoreError;
use crate::lease::one_off_retention;
use crate::store::adapter::collector::{Candidates, Collectable, RECORDS_PER_RANGE};
use crate::store::contract::Usage;
use crate::store::dispatch::Priority;

/// `RecordData::is_collectable`, with the retention that `RecordData::is_one_off` selects.
const IS_UNUSED: &str = "\
idle_since <= iif(ttl = 0 and last_owner is not null and token between 1 and ?3 / 1000, ?1, ?2)
and window_end <= ?3 and (expires is null or boot <> ?4 or expires <= ?5)";

impl SqliteStore {
    /// The file's size would not do, because it may be the application's database.
    pub(super) async fn count_records(&self) -> Result<Usage, StoreError> {
        const LIMIT: i64 = 2_000_000;
        self.run_on_keeper(Priority::Other, |connection| async move {
            let (mut slot, mut handle) = connection.take_or_reopen_database().await?;
            let query =
                sqlx::query_scalar("select count(*) from (select 1 from lockattr_lock limit ?)").bind(LIMIT);
            let count: i64 = query.fetch_one(&mut handle.sqlite).await.map_err(pre_commit_error)?;
            connection.put_back_database(&mut slot, handle)?;
            Ok(Usage { is_lower_bound: count == LIMIT, ..Usage::from_count(count, 230) })
        })
        .await
    }

    /// Runs `sql`, whose only parameters are those of `IS_UNUSED`.
    async fn query_unused(&self, sql: String, retention: Duration) -> Result<Vec<SqliteRow>, StoreError> {
        self.run_on_keeper(Priority::Other, |connection| async move {
            let (mut slot, mut handle) = connection.take_or_reopen_database().await?;
            let clock = connection.read_boot_clock();
            let ago = |span| clock.time.wall.checked_sub(span).map_or(-1, saturating_nanos);
            let query = sqlx::query(AssertSqlSafe(sql))
                .persistent(false)
                .bind(ago(one_off_retention(retention)))
                .bind(ago(retention))
                .bind(saturating_nanos(clock.time.wall))
                .bind(clock.boot_id)
                .bind(saturating_i64(clock.time.now.as_nanos()));
            let rows = query.fetch_all(&mut handle.sqlite).await.map_err(commit_error)?;
            connection.put_back_database(&mut slot, handle)?;
            Ok(rows)
        })
        .await
    }
}

impl Collectable for SqliteStore {
    /// A hex-encoded key, like the cursor.
    type Candidate = String;

    async fn find_unused(&self, retention: Duration, cursor: &str) -> Result<Candidates<String>, StoreError> {
        let sql = format!(
            "select group_concat(iif({IS_UNUSED}, hex(lock_key), null)), \
             iif(count(*) = {RECORDS_PER_RANGE}, hex(max(lock_key)), null) from \
             (select * from lockattr_lock where lock_key > x'{cursor}' order by lock_key limit {RECORDS_PER_RANGE})"
        );
        let Some(row) = self.query_unused(sql, retention).await?.pop() else { return Ok((Vec::new(), None)) };
        let keys: Option<&str> = row.try_get(0).map_err(pre_commit_error)?;
        let keys = keys.into_iter().flat_map(|keys| keys.split(',')).map(str::to_owned);
        Ok((keys.collect(), row.try_get(1).map_err(pre_commit_error)?))
    }

    async fn remove_if_unused(&self, retention: Duration, keys: Vec<String>) -> Result<usize, StoreError> {
        let keys = keys.join("', x'");
        let sql =
            format!("delete from lockattr_lock where lock_key in (x'{keys}') and {IS_UNUSED} returning 1");
        Ok(self.query_unused(sql, retention).await?.len())
    }
}

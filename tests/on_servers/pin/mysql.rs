//! Pinning on MySQL, tested on MariaDB: the application's transaction locks the lock's row.

#[allow(clippy::duplicate_mod, reason = "the same cases are run on each server")]
#[path = "cases.rs"]
mod cases;
#[allow(clippy::duplicate_mod, reason = "the same cases are run on each server")]
#[path = "statement.rs"]
mod statement;

use lockattr::store::{MySqlOptions as Options, MySqlStore};
use lockattr::{LockError, Locker};
use sqlx::mysql::{MySqlPool, MySqlPoolOptions};
use sqlx::{AssertSqlSafe, Executor as _};

use super::lock;
use crate::stores::mysql::server;

type Pool = sqlx::Pool<sqlx::MySql>;

/// The SQLSTATE of a pin statement after a loss.
const LOST_SQLSTATE: &str = "22003";

/// A pool, and a store with a dedicated table for this test.
async fn open(test: &str) -> (MySqlPool, MySqlStore) {
    let pool = MySqlPoolOptions::new().max_connections(20).connect(&server::shared_url()).await.unwrap();
    let options = Options::new().table(&format!("pin_{test}")).unwrap();
    let store = options.from_pool(&pool);
    store.migrate().await.unwrap();
    let create = format!("drop table if exists written_{test}; create table written_{test} (what int)");
    pool.execute(sqlx::raw_sql(AssertSqlSafe(create))).await.unwrap();
    (pool, store)
}

async fn write(test: &str, into: &mut sqlx::MySqlConnection) {
    let write = format!("insert into written_{test} values (1)");
    into.execute(sqlx::raw_sql(AssertSqlSafe(write))).await.unwrap();
}

/// Keeps the server busy in the transaction for `seconds`, then commits.
async fn commit_slowly(_test: &str, seconds: u32, mut transaction: sqlx::Transaction<'_, sqlx::MySql>) {
    let work = AssertSqlSafe(format!("do sleep({seconds})"));
    transaction.execute(sqlx::raw_sql(work)).await.unwrap();
    transaction.commit().await.unwrap();
}

async fn count_written(test: &str, pool: &MySqlPool) -> i64 {
    let count = format!("select count(*) from written_{test}");
    sqlx::query_scalar(AssertSqlSafe(count)).fetch_one(pool).await.unwrap()
}

/// Pins the lock in a transaction whose snapshot is older than the last renewal. `is_strict` enables
/// `innodb_snapshot_isolation`.
async fn pin_after_renewal(test: &str, is_strict: bool) -> Result<(), LockError> {
    let (pool, store) = open(test).await;
    let locker = Locker::new(store.clone());
    let guard = lock(&locker, "k").await;
    let mut connection = pool.acquire().await.unwrap();
    if is_strict {
        connection.execute("set session innodb_snapshot_isolation = on").await.unwrap();
    } else {
        connection.execute(super::ALLOW_OLD_SNAPSHOTS).await.unwrap();
    }
    let mut transaction = sqlx::Connection::begin(&mut *connection).await.unwrap();
    let sql = |statement: &str| AssertSqlSafe(statement.replace("pin_", &format!("pin_{test}")));
    transaction.execute(sql("select count(*) from pin_")).await.unwrap();
    // Simulate a renewal.
    pool.execute(sql("update pin_ set expires_at = expires_at + interval 1 second")).await.unwrap();
    let pinned = store.pin(&guard.held(), &mut transaction).await;
    transaction.rollback().await.unwrap();
    guard.release().await.unwrap();
    pinned
}

#[tokio::test]
async fn a_pin_succeeds_despite_an_old_snapshot() {
    pin_after_renewal("snapshot", false).await.unwrap();
}

/// MySQL has no `innodb_snapshot_isolation`.
#[tokio::test]
async fn a_pin_that_fails_on_an_old_mariadb_snapshot_suggests_read_committed() {
    let error = pin_after_renewal("kept_snapshot", true).await.unwrap_err();
    assert!(matches!(error, LockError::Store { .. }) && error.is_retryable(), "{error}");
    assert!(error.to_string().contains("read committed"), "{error}");
}

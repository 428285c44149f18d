//! Pinning on PostgreSQL: the application's transaction locks the lock's row.

#[allow(clippy::duplicate_mod, reason = "the same cases are run on each server")]
#[path = "cases.rs"]
mod cases;
#[allow(clippy::duplicate_mod, reason = "the same cases are run on each server")]
#[path = "statement.rs"]
mod statement;

use lockattr::store::{PostgresOptions as Options, PostgresStore};
use lockattr::{LockError, Locker};
use sqlx::postgres::{PgConnectOptions, PgPool, PgPoolOptions};
use sqlx::{AssertSqlSafe, Executor as _};

use super::{assert_not_pinned, lock, overtake};
use crate::servers::{self, postgres::PgBouncer};
use crate::stores::postgres::server;

type Pool = sqlx::Pool<sqlx::Postgres>;

/// The SQLSTATE of a pin statement after a loss.
const LOST_SQLSTATE: &str = "22P02";

/// A pool, and a store with a dedicated table for this test.
async fn open(test: &str) -> (PgPool, PostgresStore) {
    let pool = PgPoolOptions::new().max_connections(20).connect(&server::shared_url()).await.unwrap();
    let options = Options::new().table(&format!("pin_{test}")).unwrap();
    let store = options.from_pool(&pool);
    store.migrate().await.unwrap();
    let create = format!("create table written_{test} (what int)");
    pool.execute(sqlx::raw_sql(AssertSqlSafe(create))).await.unwrap();
    (pool, store)
}

async fn write(test: &str, into: &mut sqlx::PgConnection) {
    let write = format!("insert into written_{test} values (1)");
    into.execute(sqlx::raw_sql(AssertSqlSafe(write))).await.unwrap();
}

/// Makes the commit itself take `seconds`, with a slow deferred constraint.
async fn commit_slowly(test: &str, seconds: u32, mut transaction: sqlx::Transaction<'_, sqlx::Postgres>) {
    let constraint = format!(
        "create or replace function pg_temp.check_{test}() returns trigger language plpgsql as \
         'begin perform pg_sleep({seconds}); return null; end'; \
         create temporary table checked_{test} (what int) on commit drop; \
         create constraint trigger slow after insert on checked_{test} deferrable initially deferred \
         for each row execute function pg_temp.check_{test}(); insert into checked_{test} values (1)"
    );
    transaction.execute(sqlx::raw_sql(AssertSqlSafe(constraint))).await.unwrap();
    transaction.commit().await.unwrap();
}

async fn count_written(test: &str, pool: &PgPool) -> i64 {
    let count = format!("select count(*) from written_{test}");
    sqlx::query_scalar(AssertSqlSafe(count)).fetch_one(pool).await.unwrap()
}

#[tokio::test]
async fn the_statement_returns_a_row_or_aborts_the_transaction() {
    let (pool, store) = open("aborted").await;
    let guard = lock(&Locker::new(store.clone()), "k").await;
    let pin = || AssertSqlSafe(store.pin_statement(&guard.held()).unwrap());
    assert_eq!(pool.fetch_all(pin()).await.unwrap().len(), 1);
    let _next = overtake(&Locker::new(store.clone()), &guard).await;
    let mut transaction = pool.begin().await.unwrap();
    transaction.execute(pin()).await.unwrap_err();
    assert!(transaction.execute("select 1").await.is_err(), "the transaction cannot commit");
}

#[tokio::test]
async fn an_old_snapshot_is_reported() {
    let (pool, store) = open("snapshot").await;
    let locker = Locker::new(store.clone());
    let guard = lock(&locker, "k").await;
    let mut transaction = pool.begin_with("begin isolation level repeatable read").await.unwrap();
    transaction.execute("select count(*) from written_snapshot").await.unwrap();
    // Simulate a renewal.
    pool.execute("update pin_snapshot set expires_at = expires_at + interval '1 second'").await.unwrap();
    let error = store.pin(&guard.held(), &mut transaction).await.unwrap_err();
    assert!(matches!(error, LockError::Store { .. }) && error.is_retryable(), "{error}");
    assert!(error.to_string().contains("read committed"), "{error}");
    let error = store.pin(&guard.held(), &mut transaction).await.unwrap_err();
    assert!(error.to_string().contains("roll it back"), "{error}");
    transaction.rollback().await.unwrap();

    let mut transaction = pool.begin_with("begin isolation level serializable").await.unwrap();
    store.pin(&guard.held(), &mut transaction).await.unwrap();
    write("snapshot", &mut transaction).await;
    transaction.commit().await.unwrap();

    // The lock is acquired after the snapshot was taken.
    let mut transaction = pool.begin_with("begin isolation level repeatable read").await.unwrap();
    transaction.execute("select count(*) from written_snapshot").await.unwrap();
    let late = lock(&locker, "late").await;
    assert_not_pinned(store.pin(&late.held(), &mut transaction).await, "begin the transaction after");
    assert!(late.is_held());
}

#[tokio::test]
async fn pinning_works_behind_pgbouncer() {
    let server = server::Server::start(&["fsync=off"]);
    server.store().await;
    server.execute("create table counter (n int); insert into counter values (0)").await;
    let proxy = servers::Server::start(PgBouncer::new(server.0.endpoint.address())).unwrap();

    // PgBouncer supports no prepared statements, and not the setting that the driver sends with them.
    let options: PgConnectOptions = proxy.url().parse().unwrap();
    let options = options.statement_cache_capacity(0).extra_float_digits(None);
    let pool = PgPoolOptions::new().max_connections(8).connect_with(options).await.unwrap();
    let store = PostgresStore::from_pool(&pool);
    let lockers: Vec<_> = (0..4).map(|_| Locker::new(store.clone())).collect();

    let tasks = (0..12).map(|n| {
        let (pool, store, locker) = (pool.clone(), store.clone(), lockers[n % 4].clone());
        tokio::spawn(async move {
            for _ in 0..5 {
                let guard = lock(&locker, "counter").await;
                let mut transaction = pool.begin().await.unwrap();
                let read = sqlx::query_scalar::<_, i32>("select n from counter").persistent(false);
                let n = read.fetch_one(&mut *transaction).await.unwrap();
                let write = sqlx::query("update counter set n = $1").persistent(false).bind(n + 1);
                write.execute(&mut *transaction).await.unwrap();
                store.pin(&guard.held(), &mut transaction).await.unwrap();
                transaction.commit().await.unwrap();
                guard.release().await.unwrap();
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }

    let n: i32 = sqlx::Row::get(&server.execute("select n from counter").await[0], "n");
    assert_eq!(n, 60);
}

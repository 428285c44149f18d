//! A MariaDB server that crashes, hangs, closes sessions, or whose clock jumps.

use std::time::{Duration, Instant};

use lockattr::lease::RecordState;
use lockattr::store::MySqlStore;
use lockattr::store::custom::{Acquired, Released, Renewed, Store};
use lockattr_runtime::store::StoreExt as _;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, Row as _};

use super::server::Server;
use crate::servers::{self, clock::Clocked, mariadb::MariaDb};
use crate::stores::common::{self, error_cause, lease};

#[tokio::test]
async fn grants_outlive_a_crash() {
    let mut server = Server::start(&[]);
    let store = server.store().await;
    common::grants_outlive_a_crash(&mut server.0, &store, &["broke", "refused"]).await;
}

#[tokio::test]
async fn a_server_that_hangs_is_a_store_failure_within_the_wait() {
    let server = Server::start(&[]);
    common::a_server_that_hangs_is_a_store_failure_within_the_wait(&server.0, server.store().await).await;
}

#[tokio::test]
async fn a_killed_session_is_replaced() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    let others = "select cast(id as signed) from information_schema.processlist \
                  where id <> connection_id() and user = 'root'";
    let mut admin = server.connection().await;
    for row in admin.fetch_all(sqlx::raw_sql(others)).await.unwrap() {
        let kill = format!("kill {}", row.get::<i64, _>(0));
        admin.execute(sqlx::raw_sql(AssertSqlSafe(kill))).await.unwrap();
    }
    assert!(store.renew(&job).await.unwrap_err().is_unknown());
    assert!(matches!(store.renew(&job).await, Ok(Renewed::Renewed { .. })));
}

#[tokio::test]
async fn renewal_and_release_work_at_the_connection_limit() {
    let server = Server::start(&["max-connections=10"]);
    let store = server.store().await;
    server
        .execute(
            "create user ann identified by 'hunter2' with max_user_connections 1; grant all on app.* to ann",
        )
        .await;
    let limited = MySqlStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    common::one_connection_is_enough(&limited, 8).await;
    let error = MySqlStore::connect(&server.url_as("ann", "hunter2")).await.unwrap_err();
    assert!(error.to_string().contains("max_user_connections"), "{error}");

    let mut others = Vec::new();
    while let Ok(other) = sqlx::MySqlConnection::connect(&server.url()).await {
        others.push(other);
    }
    assert!(!others.is_empty());
    common::one_connection_is_enough(&store, 8).await;
    let error = MySqlStore::connect(&server.url()).await.unwrap_err();
    assert!(error.to_string().contains("max_connections"), "{error}");
}

#[tokio::test]
async fn a_row_locked_by_another_transaction_times_out_and_is_not_busy() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    store.release_one(&job, None).await.unwrap();
    let mut other = server.connection().await;
    for locked in
        ["start transaction; select 1 from lockattr_lock for update", "lock tables lockattr_lock write"]
    {
        (&mut other).execute(sqlx::raw_sql(locked)).await.unwrap();
        let started = Instant::now();
        let error = store.acquire_one(&lease("job")).await.unwrap_err();
        assert!(!error.is_unknown() && error_cause(&error).contains("locked"), "{error:?}");
        assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
        (&mut other).execute(sqlx::raw_sql("rollback; unlock tables")).await.unwrap();
    }
    assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Granted { .. })));
}

#[tokio::test]
async fn a_pinned_key_is_held_beyond_its_lease() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let other = tokio::sync::Mutex::new(server.connection().await);
    let execute = async |text: &'static str| {
        (&mut *other.lock().await).execute(sqlx::raw_sql(text)).await.unwrap();
    };
    let lock = async || execute("start transaction; select 1 from lockattr_lock for update").await;
    common::a_pinned_key_is_held_beyond_its_lease(&store, lock, async || execute("rollback").await).await;
}

#[tokio::test]
async fn waiters_read_and_do_not_write() {
    let server = Server::start(&[]);
    let store = server.store().await;
    store.acquire_one(&lease("job")).await.unwrap();
    let written = async || {
        let status = "show global status where variable_name \
                      in ('innodb_rows_inserted', 'innodb_rows_updated', 'innodb_log_write_requests')";
        server.execute(status).await.iter().map(|row| row.get::<String, _>(1)).collect::<Vec<_>>()
    };

    // The server itself writes now and then, too.
    let mut rounds = 0;
    loop {
        let before = written().await;
        for _ in 0..10 {
            assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));
        }
        let after = written().await;
        if after == before {
            break;
        }
        rounds += 1;
        assert!(rounds < 10, "{before:?} became {after:?}");
    }

    // Waiters can even read a row that is locked against writing.
    let mut other = server.connection().await;
    let mut transaction = other.begin().await.unwrap();
    transaction.execute("select 1 from lockattr_lock for update").await.unwrap();
    assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));
    let waits = server.execute("show global status like 'innodb_row_lock_waits'").await;
    assert_eq!(waits[0].get::<String, _>(1), "0");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn clock_steps_have_a_bounded_effect() {
    let directory = tempfile::tempdir().unwrap();
    let (program, mut clock) = Clocked::new(MariaDb::default().migrating(), directory.path()).unwrap();
    let server = servers::Server::start(program).unwrap();
    let store = MySqlStore::connect(&server.url()).await.unwrap();
    common::clock_steps_have_a_bounded_effect(&store, &mut clock).await;
}

#[tokio::test]
async fn a_release_does_not_overtake_a_cancelled_acquisition() {
    let server = Server::start(&[]);
    let store = server.store().await;
    // Other sessions see a named lock before the commit.
    let slow = "create trigger slow before insert on lockattr_lock for each row \
        set @arrived = get_lock('arrived', 0), @slept = sleep(0.8)";
    server.execute(slow).await;
    let job = lease("job");
    let has_arrived = "select 1 from dual where is_used_lock('arrived') is not null";
    let arrival = async { while server.execute(has_arrived).await.is_empty() {} };
    common::cancel_acquisition(&store, &job, arrival).await;
    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
    assert_eq!(store.inspect("job").await.unwrap().unwrap().state, RecordState::Free);
}

//! A demoted primary, on which `read_only` does not bind an administrator.

use std::fmt::Debug;
use std::time::Duration;

use futures_util::future::join_all;
use lockattr::Locker;
use lockattr::store::custom::{Released, Renewed, Store};
use lockattr::store::{MySqlStore, StoreError};
use lockattr_runtime::store::StoreExt as _;
use sqlx::Row as _;

use super::server::Server;
use crate::stores::common::{TTL, error_cause, lease, must_acquire, retryable_error};

#[track_caller]
fn assert_refused(result: Result<impl Debug, StoreError>) {
    let error = result.unwrap_err();
    assert!(!error.is_unknown() && error_cause(&error).contains("read-only"), "{error:?}");
}

async fn checksum(server: &Server) -> i64 {
    server.execute("checksum table lockattr_lock").await[0].get_unchecked(1)
}

/// `store` has logged in as an administrator.
pub(super) async fn assert_no_write_while_read_only(server: &Server, store: &MySqlStore) {
    let (job, unused) = (lease("job"), lease("unused"));
    must_acquire(store, &job).await;
    must_acquire(store, &unused).await;
    store.release_one(&unused, None).await.unwrap();
    let token = store.inspect("job").await.unwrap().unwrap().token;
    let mut daily = lease("daily");
    daily.once_per = Some(Duration::from_secs(86_400));

    server.execute("set global read_only = 1").await;
    let before = checksum(server).await;
    assert_refused(store.acquire_one(&lease("other")).await);
    assert_refused(store.acquire_one(&daily).await);
    assert_refused(store.renew(&job).await);
    assert_refused(store.release_one(&job, None).await);
    assert_refused(store.release_one(&job, Some(TTL)).await);
    assert_refused(store.force_release("job", token).await);
    assert_refused(store.collect(Duration::ZERO, 10).await);

    // Enough at once to be batched.
    let leases: Vec<_> = (0..32).map(|key| lease(&format!("key {key}"))).collect();
    join_all(leases.iter().map(|lease| store.acquire_one(lease))).await.into_iter().for_each(assert_refused);
    assert_eq!(checksum(server).await, before);

    server.execute("set global read_only = 0").await;
    assert!(matches!(store.renew(&job).await, Ok(Renewed::Renewed { .. })));
    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
}

#[tokio::test]
async fn an_administrator_changes_no_record() {
    let server = Server::start(&[]);
    assert_no_write_while_read_only(&server, &server.store().await).await;
}

#[tokio::test]
async fn an_administrator_creates_no_table_and_updates_no_marker() {
    let server = Server::start(&["server-id=1"]);
    let locker = Locker::new(server.store().await);
    server
        .execute(
            "insert into lockattr_lock (lock_key, token, ttl_us, granted_at, idle_since, host, pid, label) \
             values (x'01736572766572', 0, 0, '2020-01-01', '2099-01-01', '', 2, ''); set global read_only = 1",
        )
        .await;

    let before = checksum(&server).await;
    let error = locker.lock("job").await.unwrap_err();
    assert!(error.to_string().contains("read-only"), "{error}");
    assert_eq!(checksum(&server).await, before);

    let migrate = format!("{}&lockattr_migrate=true&lockattr_table=other", server.url());
    assert!(retryable_error(MySqlStore::connect(&migrate).await).contains("read-only"));
    assert!(server.execute("show tables like 'other'").await.is_empty());

    server.execute("set global read_only = 0").await;
    locker.lock("job").wait(TTL).run(async |_| ()).await.unwrap();
    assert_eq!(server.execute("select 1 from lockattr_lock where token = 0 and pid = 1").await.len(), 1);
}

/// A replica would evaluate the test with its own `read_only`, and skip the write.
#[tokio::test]
async fn the_test_for_read_only_stays_out_of_the_binary_log() {
    let server = Server::start(&["log-bin=log", "binlog-format=STATEMENT"]);
    assert_no_write_while_read_only(&server, &server.store().await).await;
    let events = server.execute("show binlog events").await;
    let logged: Vec<String> = events.iter().map(|event| event.get_unchecked("Info")).collect();
    assert!(logged.iter().any(|statement| statement.contains("update `lockattr_lock`")), "{logged:?}");
    assert!(!logged.iter().any(|statement| statement.contains("read_only")), "{logged:?}");
}

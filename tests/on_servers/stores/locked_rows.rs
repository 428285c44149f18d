//! Acquisitions of a key whose row another transaction has locked: a pin, or a commit that has stalled.

use std::time::Duration;

use futures_util::future::join_all;
use lockattr::lease::Mode;
use lockattr::store::PostgresStore;
use lockattr::store::custom::{Acquired, ListRequest, Store};
use lockattr::{LockBuilder, LockError, Locker};
use lockattr_runtime::store::StoreExt as _;
use sqlx::{Executor as _, Row as _};

use super::common::{TTL, lease, must_acquire};

const SHORT_WAIT: Duration = Duration::from_millis(100);

async fn error_of(call: LockBuilder) -> LockError {
    call.acquire().await.expect_err("the row is locked")
}

async fn leave_expired_writer(store: &impl Store) {
    let mut writer = lease("expired");
    writer.ttl = Duration::from_millis(50);
    store.acquire_one(&writer).await.unwrap();
    while !store.list(ListRequest::new("expired", None, 1)).await.unwrap().is_empty() {}
}

/// `lock_rows` locks every row until the test ends.
async fn only_a_holder_makes_a_key_busy(store: impl Store + Clone, lock_rows: impl AsyncFnOnce()) {
    let holder = Locker::new(store.clone());
    let _held = [
        holder.lock_many(["read a", "read b"]).read(true).acquire().await.unwrap(),
        holder.lock_many(["room a", "room b"]).permits(2).acquire().await.unwrap(),
        holder.lock("full").permits(1).acquire().await.unwrap(),
        holder.lock("written").acquire().await.unwrap(),
    ];
    leave_expired_writer(&store).await;
    lock_rows().await;

    let locker = || Locker::new(store.clone());
    let blocked = [
        locker().lock("full").permits(1),
        locker().lock("read a"),
        locker().lock_many(["read a", "read b"]),
        locker().lock("written").read(true),
        locker().lock("expired").read(true),
        locker().lock_many(["expired", "read a"]).read(true),
    ];
    for call in blocked {
        let error = error_of(call).await;
        assert!(error.is_busy(), "{error}");
    }
    // A writer that waits also tries to bar further joins, which is a write.
    let mut writer = lease("read a");
    writer.waits = TTL;
    assert!(matches!(store.acquire_one(&writer).await.unwrap(), Acquired::Taken { .. }));

    let joins = [
        locker().lock("read a").read(true),
        locker().lock("room a").permits(2).wait(SHORT_WAIT),
        locker().lock_many(["read a", "read b"]).read(true),
        locker().lock_many(["room a", "room b"]).permits(2),
    ];
    for error in join_all(joins.map(error_of)).await {
        assert!(matches!(error, LockError::Store { .. }) && error.is_retryable(), "{error}");
    }
}

#[tokio::test]
async fn a_group_with_room_is_never_busy_on_postgres() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    let url = format!("{}&lockattr_migrate=true", server.url());
    let store = PostgresStore::connect(&url).await.unwrap();
    let mut transaction = server.pool().await.begin().await.unwrap();
    let lock_rows = async || _ = transaction.execute("select from lockattr_lock for update").await.unwrap();
    only_a_holder_makes_a_key_busy(store, lock_rows).await;
}

#[tokio::test]
async fn a_group_with_room_is_never_busy_on_mysql() {
    let server = super::mysql::server::Server::start(&["innodb-flush-log-at-trx-commit=0"]);
    let store = server.store().await;
    let mut transaction = server.pool().await.begin().await.unwrap();
    let lock_rows = async || _ = transaction.execute("select * from lockattr_lock for update").await.unwrap();
    only_a_holder_makes_a_key_busy(store, lock_rows).await;
}

/// Whoever may be behind a pin keeps the short timeout, and so gets `Busy` promptly.
#[tokio::test]
async fn only_a_join_waits_for_a_stalled_commit_on_postgres() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    let store = server.store().await;
    let record_timeouts = "create table timeouts (timeout text); \
        create function record() returns trigger language plpgsql as \
        $$ begin insert into timeouts values (current_setting('lock_timeout')); return new; end $$; \
        create trigger record before update on lockattr_lock for each row execute function record()";
    server.execute(record_timeouts).await;
    let take_timeouts = async || -> Vec<String> {
        server.execute("delete from timeouts returning timeout").await.iter().map(|row| row.get(0)).collect()
    };
    let reader = |key: &str| {
        let mut reader = lease(key);
        reader.mode = Mode::Shared;
        reader
    };
    store.acquire_many(&[reader("a"), reader("b")]).await.unwrap();
    leave_expired_writer(&store).await;
    take_timeouts().await;

    must_acquire(&store, &reader("a")).await;
    store.acquire_many(&[reader("a"), reader("b")]).await.unwrap();
    assert_eq!(take_timeouts().await, ["2s"; 3]);

    let mut writer = lease("a");
    writer.waits = TTL;
    store.acquire_one(&writer).await.unwrap();
    store.acquire_many(&[reader("b"), reader("expired")]).await.unwrap();
    assert_eq!(take_timeouts().await, ["500ms"; 3]);
}

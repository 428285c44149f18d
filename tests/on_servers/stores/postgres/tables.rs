//! The store checks its table, and explains why it cannot use it.

use lockattr::store::{PostgresOptions, PostgresStore};
use lockattr_runtime::store::StoreExt as _;
use sqlx::{Executor as _, Row as _};

use super::access::{create_user, permanent_error};
use super::server::Server;
use crate::stores::common::{self, call_every_method, error_cause, lease};

#[tokio::test]
async fn the_error_for_a_dropped_table_does_not_suggest_migrate_if_it_is_set() {
    let server = Server::start(&[]);
    let store = PostgresOptions::new()
        .migrate(true)
        .table("new_schema.locks")
        .unwrap()
        .connect(&server.url())
        .await
        .unwrap();
    server.execute("drop table new_schema.locks").await;
    let text = error_cause(&store.acquire_one(&lease("job")).await.unwrap_err());
    assert!(text.contains("restart") && !text.contains("`lockattr_"), "{text}");
}

#[tokio::test]
async fn the_error_for_a_missing_table_shows_how_to_create_it() {
    let server = Server::start(&[]);
    let text = permanent_error(&server.url()).await;
    assert!(text.contains("create table") && text.contains("lockattr_migrate=true"), "{text}");
    let pool = server.pool().await;
    let store = PostgresStore::from_pool(&pool);
    let error = store.acquire_one(&lease("job")).await.unwrap_err();
    assert!(!error.is_unknown() && error_cause(&error).contains("create table"), "{}", error_cause(&error));
    // The statement from the error works, and is idempotent.
    for _ in 0..2 {
        server.execute(&store.ddl()).await;
        store.migrate().await.unwrap();
    }
    call_every_method(&store).await.unwrap();
    // A user who may not create a table gets an error that explains this.
    server.execute("drop table lockattr_lock").await;
    create_user(&server, "ann", "").await;
    let error = PostgresOptions::new().migrate(true).connect(&server.url_as("ann", "hunter2")).await;
    let text = error.unwrap_err().to_string();
    assert!(text.contains("may not create the table") && text.contains("administrator"), "{text}");
}

#[tokio::test]
async fn a_table_with_another_schema_is_rejected_and_left_unchanged() {
    let server = Server::start(&[]);
    server.execute("create table lockattr_lock (lock_key text, token bigint); insert into lockattr_lock values ('job', 7)").await;
    for url in [server.url(), format!("{}&lockattr_migrate=true", server.url())] {
        let text = permanent_error(&url).await;
        assert!(text.contains("not a lockattr table") && text.contains("lockattr_table"), "{text}");
    }
    assert_eq!(server.execute("select token from lockattr_lock").await[0].get::<i64, _>(0), 7);
    server.execute("create schema \"Locks\"").await;
    let named = format!("{}&lockattr_migrate=true&lockattr_table=Locks.Jobs", server.url());
    call_every_method(&PostgresStore::connect(&named).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn a_locked_table_is_not_reported_as_missing() {
    let server = Server::start(&[]);
    server.store().await;
    create_user(&server, "ann", "select, insert, update, delete").await;
    let mut other = server.pool().await.begin().await.unwrap();
    other.execute("lock table lockattr_lock in access exclusive mode").await.unwrap();
    let opened = PostgresOptions::new().migrate(true).connect(&server.url_as("ann", "hunter2")).await;
    let text = common::retryable_error(opened);
    assert!(text.contains("locked") && !text.contains("may not create"), "{text}");
}

#[tokio::test]
async fn a_missing_table_fails_at_once() {
    let server = Server::start(&[]);
    common::a_missing_table_fails_at_once(PostgresStore::from_pool(&server.pool().await)).await;
}

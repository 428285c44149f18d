//! A row with an impossible value is an error, never a free key.

use lockattr::store::SqliteStore;
use lockattr::store::custom::{Lease, Owner, Store};
use lockattr_runtime::store::StoreExt as _;

use super::common::{TTL, error_cause, must_acquire};
use super::mysql::server::Server;

async fn assert_error_after_damage(store: &impl Store, damage: impl Future) {
    let lease = || Lease::new("job", Owner::random(), TTL);
    must_acquire(store, &lease()).await;
    damage.await;
    let error = store.acquire_one(&lease()).await.unwrap_err();
    assert!(error_cause(&error).contains("negative"), "{error:?}");
    store.inspect("job").await.unwrap_err();
}

#[tokio::test]
async fn a_negative_ttl_on_a_sql_server_is_an_error() {
    let server = Server::start(&[]);
    assert_error_after_damage(&server.store().await, server.execute("update lockattr_lock set ttl_us = -1"))
        .await;
}

#[tokio::test]
async fn a_negative_ttl_in_sqlite_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let store = SqliteStore::open(&path).await.unwrap();
    let pool = sqlx::SqlitePool::connect(&format!("sqlite:{}", path.display())).await.unwrap();
    let damage = async { sqlx::query("update lockattr_lock set ttl = -1").execute(&pool).await.unwrap() };
    assert_error_after_damage(&store, damage).await;
}

//! A row with an impossible value is an error, never a free key.

use lockattr::lease::{Lease, Owner};
use lockattr::store::{SqliteStore, Store};

use super::common::{TTL, take, why};
use super::mysql::server::Server;

async fn is_not_free_after(store: &impl Store, damage: impl Future) {
    let lease = || Lease::new("job", Owner::random(), TTL);
    take(store, &lease()).await;
    damage.await;
    let error = store.acquire(&lease()).await.unwrap_err();
    assert!(why(&error).contains("negative"), "{error:?}");
    store.inspect("job").await.unwrap_err();
}

#[tokio::test]
async fn on_a_server() {
    let server = Server::start(&[]);
    is_not_free_after(&server.store().await, server.tell("update lockattr_lock set ttl_us = -1")).await;
}

#[tokio::test]
async fn in_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let store = SqliteStore::open(&path).await.unwrap();
    let pool = sqlx::SqlitePool::connect(&format!("sqlite:{}", path.display())).await.unwrap();
    let damage = async { sqlx::query("update lockattr_lock set ttl = -1").execute(&pool).await.unwrap() };
    is_not_free_after(&store, damage).await;
}

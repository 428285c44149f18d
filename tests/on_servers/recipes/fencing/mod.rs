//! A holder that pauses between its read and its write.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use lockattr::{Locker, store::MemoryStore, testing};
use sqlx::postgres::PgPoolOptions;
use tokio::sync::Barrier;

use crate::stores::postgres::server::Server;

include!("guide.rs");

/// Runs a deposit up to its write. The returned future resumes it.
async fn pause_after_read(server: &Server, cents: i64) -> impl Future<Output = anyhow::Result<()>> {
    let barrier = Arc::new(Barrier::new(2));
    let gate = Arc::clone(&barrier);
    let statements = AtomicU32::new(0);
    let options = PgPoolOptions::new().max_connections(1).before_acquire(move |_, _| {
        let gate = Arc::clone(&gate);
        let is_write = statements.fetch_add(1, SeqCst) == 1;
        Box::pin(async move {
            if is_write {
                gate.wait().await;
                gate.wait().await;
            }
            Ok(true)
        })
    });
    let pool = options.connect(&server.url()).await.unwrap();
    let task = tokio::spawn(async move { deposit(&pool, 1, cents).await });
    barrier.wait().await;
    async move {
        barrier.wait().await;
        task.await?
    }
}

#[tokio::test]
async fn a_stale_write_between_the_next_holders_read_and_write_is_rejected() {
    let server = Server::start(&["fsync=off"]);
    server.execute("create table account as select 1::bigint id, 0::bigint cents, 0::bigint fence").await;
    let store = MemoryStore::new();
    let _first_process = testing::isolate_with(Locker::new(store.clone()));
    let first = pause_after_read(&server, 100).await;

    // Like a paused process, the first holder does not notice that its lease has ended.
    let locks = testing::isolate_with(Locker::new(store));
    let token = locks.inspect("account:1").await.unwrap().unwrap().token;
    locks.force_release("account:1", token).await.unwrap();
    let second = pause_after_read(&server, 50).await;

    assert_eq!(first.await.unwrap_err().to_string(), "stale fencing token");
    second.await.unwrap();
    assert_eq!(server.execute("select from account where cents = 50").await.len(), 1);
}

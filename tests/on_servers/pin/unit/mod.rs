//! The transactions guide's unit of work, which pins each of its locks.

use lockattr::{Locker, testing};
use sqlx::Row as _;

use crate::stores::postgres::server::Server;

include!("guide.rs");

#[tokio::test]
async fn a_unit_that_has_lost_its_first_lock_cannot_commit() {
    let server = Server::start(&["fsync=off"]);
    server
        .execute(
            "create table account as select id::bigint, 0::bigint as cents from generate_series(1, 2) id",
        )
        .await;
    let pool = server.pool().await;
    let other = Locker::new(server.store().await);
    let balance = async || server.execute("select cents from account where id = 2").await[0].get::<i64, _>(0);

    let memory = testing::isolate();
    let text = transfer(&pool, 1, 2).await.unwrap_err().to_string();
    assert!(text.contains("isolate_with"), "{text}");
    let statement =
        lockattr::installed().unwrap().lock("k").run(async |held| held.pin_statement()).await.unwrap();
    assert!(statement.unwrap_err().to_string().contains("isolate_with"));
    drop(memory);

    let _locks = testing::isolate_with(Locker::new(server.store().await));
    transfer(&pool, 1, 2).await.unwrap();
    assert_eq!(balance().await, 250);

    // The unit holds the first key while it waits for the second.
    let second = other.lock("account:2").acquire().await.unwrap();
    let (result, ()) = tokio::join!(transfer(&pool, 1, 2), async {
        let first = loop {
            if let Some(record) = other.list("account:1", None, 1).await.unwrap().pop() {
                break record;
            }
        };
        other.force_release("account:1", first.token).await.unwrap();
        second.release().await.unwrap();
    });
    assert!(result.unwrap_err().downcast::<lockattr::LockError>().unwrap().is_lost());
    assert_eq!(balance().await, 250);
}

#[tokio::test]
async fn opposite_transfers_do_not_deadlock() {
    let server = Server::start(&["fsync=off"]);
    // Slow updates give each transfer time to lock its first account.
    let setup = "create table account as select id::bigint, 0::bigint as cents from generate_series(1, 2) id; \
        create function pause() returns trigger language plpgsql as 'begin perform pg_sleep(0.3); return null; end'; \
        create trigger slow after update on account execute function pause()";
    server.execute(setup).await;
    let pool = server.pool().await;
    let _locks = testing::isolate_with(Locker::new(server.store().await));
    tokio::try_join!(transfer(&pool, 1, 2), transfer(&pool, 2, 1)).unwrap();
    assert_eq!(server.execute("select from account where cents = 0").await.len(), 2);
}

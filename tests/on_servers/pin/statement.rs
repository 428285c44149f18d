//! Pinning with plain SQL. The parent module chooses the server.

use lockattr::store::{FaultStore, MemoryStore};
use lockattr::{Guard, LockError, Locker};
use sqlx::{AssertSqlSafe, Executor as _};

use super::super::{MINUTE, assert_lost, assert_not_pinned, lock, overtake};
use super::{LOST_SQLSTATE, Pool, commit_slowly, count_written, open, write};

#[tokio::test]
async fn executing_pin_statement_pins_like_the_pin_method() {
    let (pool, store) = open("statement").await;
    let (locker, other) = (Locker::new(store.clone()), Locker::new(store.clone()));
    let guard = locker.lock_many(["a", "b"]).acquire().await.unwrap();
    let pin = |guard: &Guard| sqlx::raw_sql(AssertSqlSafe(guard.held().pin_statement().unwrap()));
    let mut transaction = pool.begin().await.unwrap();
    write("statement", &mut transaction).await;
    transaction.execute(pin(&guard)).await.unwrap();
    let free = "select lock_key from pin_statement for update skip locked";
    assert_eq!(pool.fetch_all(free).await.unwrap().len(), 0);
    transaction.commit().await.unwrap();

    // The statement fails if one of its keys was force-released, acquired by another caller, or is in a minimum hold.
    for _ in 0..2 {
        let mut transaction = pool.begin().await.unwrap();
        let _next = overtake(&other, &guard).await;
        let error = transaction.execute(pin(&guard)).await.unwrap_err();
        assert!(error.to_string().contains("roll the transaction back"), "{error}");
        transaction.rollback().await.unwrap();
    }
    let kept = locker.lock("kept").min_hold(MINUTE).acquire().await.unwrap();
    let held = kept.held();
    let statement = held.pin_statement().unwrap();
    kept.release().await.unwrap();
    assert_lost(held.pin_statement().map(drop));
    assert!(pool.execute(sqlx::raw_sql(AssertSqlSafe(statement))).await.is_err());

    // When a lease is handed off between tasks, each hold has its own token.
    let waiting = (0..3).map(|_| {
        tokio::spawn({
            let (pool, locker) = (pool.clone(), locker.clone());
            async move {
                let guard = lock(&locker, "passed on").await;
                let pin = sqlx::raw_sql(AssertSqlSafe(guard.held().pin_statement().unwrap()));
                pool.execute(pin).await.unwrap();
                guard.release().await.unwrap();
            }
        })
    });
    for task in waiting.collect::<Vec<_>>() {
        task.await.unwrap();
    }
    let memory = Locker::new(MemoryStore::new());
    assert_not_pinned(store.pin_statement(&lock(&memory, "k").await.held()).map(drop), "memory");
}

#[tokio::test]
async fn a_slow_commit_after_the_statement_is_waited_for() {
    #[lockattr::distributed_lock(key = "k", locker = locker, expires = 2, held = held)]
    async fn pay(locker: &Locker, pool: &Pool, pins: bool) -> Result<bool, LockError> {
        let mut transaction = pool.begin().await.unwrap();
        write("attribute", &mut transaction).await;
        let pin = AssertSqlSafe(held.pin_statement()?);
        if pins {
            transaction.execute(sqlx::raw_sql(pin)).await.unwrap();
        }
        commit_slowly("attribute", 5, transaction).await;
        Ok(held.is_held())
    }
    let (pool, store) = open("attribute").await;
    let locker = Locker::new(store.clone());
    assert!(!pay(&locker, &pool, true).await.expect("the function's own result"));
    assert_eq!(count_written("attribute", &pool).await, 1);
    // The lock would have been renewed without a pin.
    assert!(pay(&locker, &pool, false).await.unwrap());
}

#[tokio::test]
async fn a_prepared_statement_sees_the_loss_of_one_key() {
    let (pool, store) = open("prepared").await;
    let locker = Locker::new(store);
    for (n, loss) in ["token = token + 1", "expires_at = granted_at"].into_iter().enumerate() {
        let guard = locker
            .lock_many([format!("it's ? $1 \\ {n}"), format!("z{n}")])
            .expires(MINUTE)
            .acquire()
            .await
            .unwrap();
        let pin = || sqlx::query(AssertSqlSafe(guard.held().pin_statement().unwrap()));
        let mut transaction = pool.begin().await.unwrap();
        transaction.execute(pin()).await.unwrap();
        transaction.commit().await.unwrap();

        // On MySQL, this takes a snapshot in which the lock is still held.
        let mut transaction = pool.begin().await.unwrap();
        transaction.execute(crate::pin::ALLOW_OLD_SNAPSHOTS).await.unwrap();
        transaction.execute("select count(*) from pin_prepared").await.unwrap();
        pool.execute(AssertSqlSafe(format!("update pin_prepared set {loss} where lock_key = 'z{n}'")))
            .await
            .unwrap();
        let error = transaction.execute(pin()).await.unwrap_err();
        assert_eq!(error.as_database_error().unwrap().code().unwrap(), LOST_SQLSTATE, "{error}");
        transaction.rollback().await.unwrap();
    }
}

#[tokio::test]
async fn the_pin_statement_of_a_wrapped_store_must_come_from_the_inner_store() {
    let (pool, store) = open("wrapped_statement").await;
    let guard = lock(&Locker::new(FaultStore::new(store.clone())), "k").await;
    assert_not_pinned(guard.held().pin_statement().map(drop), "if it wraps one");
    pool.execute(AssertSqlSafe(store.pin_statement(&guard.held()).unwrap())).await.unwrap();
}

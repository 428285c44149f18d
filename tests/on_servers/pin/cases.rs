//! The pinning tests that all SQL servers share. The parent module chooses the server.

use std::time::Duration;

use lockattr::Locker;
use lockattr::store::{FaultStore, MemoryStore, QuorumOptions};
use sqlx::Executor as _;
use tokio::time::{Instant, sleep};

use super::super::{assert_lost, assert_not_pinned, lock, overtake};
use super::{Options, commit_slowly, count_written, open, write};

const SECOND: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(100);

#[tokio::test]
async fn a_holder_can_pin_and_commit() {
    let (pool, store) = open("holder").await;
    let locker = Locker::new(store.clone());
    let guard = lock(&locker, "k").await;
    let held = guard.held();
    // `spawn` checks that the future is `Send`.
    let committed = tokio::spawn({
        let (pool, store, held) = (pool.clone(), store.clone(), held.clone());
        async move {
            let mut transaction = pool.begin().await.unwrap();
            write("holder", &mut transaction).await;
            store.pin(&held, &mut transaction).await.unwrap();
            // Pinning again has no effect. `Held::pin` finds the store by itself.
            held.pin(&mut transaction).await.unwrap();
            transaction.commit().await.unwrap();
        }
    });
    committed.await.unwrap();
    assert_eq!(count_written("holder", &pool).await, 1);
    // Another store object on the same table can pin the lock too.
    let other = Options::new().table("pin_holder").unwrap().from_pool(&pool);
    let mut transaction = pool.begin().await.unwrap();
    other.pin(&held, &mut transaction).await.unwrap();
    transaction.rollback().await.unwrap();

    guard.release().await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    assert_lost(store.pin(&held, &mut transaction).await);
    assert_lost(held.pin(&mut transaction).await);
}

#[tokio::test]
async fn a_commit_that_takes_longer_than_the_lease_is_waited_for() {
    let (pool, store) = open("slow").await;
    let (locker, other) = (Locker::new(store.clone()), Locker::new(store));
    let request = locker.lock("k").expires(2 * SECOND);
    let mut next = Vec::new();
    let ended = request.clone().run(async |held| {
        let mut transaction = pool.begin().await.unwrap();
        write("slow", &mut transaction).await;
        held.pin(&mut transaction).await.unwrap();
        next.push(tokio::spawn(async move { lock(&other, "k").await }));
        commit_slowly("slow", 5, transaction).await;
        // The body has seen the commit's result. From here on, the next holder may have the lock.
        assert_lost(held.check());
    });
    ended.await.expect("the body's own result");
    next.remove(0).await.unwrap().release().await.unwrap();
    assert_eq!(count_written("slow", &pool).await, 1);

    let since = Instant::now();
    let ended = request.run(async |held| {
        let mut transaction = pool.begin().await.unwrap();
        held.pin(&mut transaction).await.unwrap();
        sleep(4 * SECOND).await;
        assert!(!held.is_held());
        transaction.rollback().await.unwrap();
        sleep(60 * SECOND).await;
    });
    assert!(ended.await.expect_err("the transaction has ended, and the lock is lost").is_lost());
    assert!(since.elapsed() >= 5 * SECOND, "{:?}", since.elapsed());
}

#[tokio::test]
async fn held_pin_fails_on_memory_quorum_and_wrapped_stores() {
    let (pool, store) = open("named").await;
    let mut transaction = pool.begin().await.unwrap();
    let quorum =
        QuorumOptions::new().store(MemoryStore::new()).store(MemoryStore::new()).store(MemoryStore::new());
    let wrapped = FaultStore::new(store.clone());
    for (locker, expected) in [
        (Locker::new(MemoryStore::new()), "a memory store"),
        (Locker::new(quorum.open().unwrap()), "a quorum of stores"),
        (Locker::new(wrapped), "uses a wrapper"),
    ] {
        let guard = lock(&locker, "k").await;
        assert_not_pinned(guard.held().pin(&mut transaction).await, expected);
        assert!(guard.is_held());
        guard.release().await.unwrap();
    }
    let wrapped = Locker::new(FaultStore::new(store.clone()));
    let guard = lock(&wrapped, "k").await;
    store.pin(&guard.held(), &mut transaction).await.unwrap();
}

#[tokio::test]
async fn an_overtaken_holder_cannot_commit() {
    let (pool, store) = open("overtaken").await;
    let (locker, other) = (Locker::new(store.clone()), Locker::new(store.clone()));
    let guard = lock(&locker, "k").await;
    let mut transaction = pool.begin().await.unwrap();
    write("overtaken", &mut transaction).await;
    let next = overtake(&other, &guard).await;
    assert_lost(store.pin(&guard.held(), &mut transaction).await);
    transaction.rollback().await.unwrap();
    assert_eq!(count_written("overtaken", &pool).await, 0);
    assert!(!guard.is_held(), "the guard has learned of its loss");
    assert!(next.is_held());
}

#[tokio::test]
async fn a_lease_that_expired_on_the_server_is_lost() {
    let (pool, store) = open("expired").await;
    let locker = Locker::new(store.clone());
    let guard = lock(&locker, "k").await;
    pool.execute("update pin_expired set expires_at = granted_at").await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    assert_lost(store.pin(&guard.held(), &mut transaction).await);
}

#[tokio::test]
async fn expiry_is_checked_after_waiting_for_the_row_lock() {
    let (pool, store) = open("waited").await;
    let locker = Locker::new(store.clone());
    let guard = lock(&locker, "k").await;
    pool.execute("update pin_waited set expires_at = granted_at + interval '1' second").await.unwrap();
    let mut blocking = pool.begin().await.unwrap();
    blocking.execute("select lock_key from pin_waited for update").await.unwrap();
    let pinned = tokio::spawn({
        let (pool, held) = (pool.clone(), guard.held());
        async move { store.pin(&held, &mut pool.begin().await.unwrap()).await }
    });
    sleep(Duration::from_millis(1500)).await;
    assert!(!pinned.is_finished());
    blocking.commit().await.unwrap();
    assert_lost(pinned.await.unwrap());
}

#[tokio::test]
async fn the_next_grant_comes_after_the_commit() {
    let (pool, store) = open("next").await;
    let (locker, other) = (Locker::new(store.clone()), Locker::new(store.clone()));
    let guard = locker.lock("k").expires(Duration::from_secs(3)).renew(false).acquire().await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    write("next", &mut transaction).await;
    store.pin(&guard.held(), &mut transaction).await.unwrap();
    let next = tokio::spawn(async move { lock(&other, "k").await });
    sleep(Duration::from_secs(5)).await;
    assert!(!guard.is_held(), "the lease has expired");
    assert!(!next.is_finished());
    transaction.commit().await.unwrap();
    let next = next.await.unwrap();
    assert!(next.token() > guard.token());
    assert_eq!(count_written("next", &pool).await, 1);
}

#[tokio::test]
async fn several_keys_are_pinned_together() {
    let (pool, store) = open("several").await;
    let locker = Locker::new(store.clone());
    let guard = locker.lock_many(["b", "a", "c"]).acquire().await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    store.pin(&guard.held(), &mut transaction).await.unwrap();
    let free = "select lock_key from pin_several for update skip locked";
    assert_eq!(pool.fetch_all(free).await.unwrap().len(), 0);
    transaction.rollback().await.unwrap();

    pool.execute("update pin_several set expires_at = granted_at where lock_key = 'b'").await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    assert_lost(store.pin(&guard.held(), &mut transaction).await);
}

#[tokio::test]
async fn a_pinned_pair_keeps_out_an_overlapping_pair_after_its_lease() {
    let (pool, store) = open("pair").await;
    let request = Locker::new(store.clone()).lock_many(["b", "c"]);
    let guard = request.expires(Duration::from_secs(3)).renew(false).acquire().await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    store.pin(&guard.held(), &mut transaction).await.unwrap();
    let other = Locker::new(store.clone());
    while !other.list("", None, 1).await.unwrap().is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    assert!(other.lock_many(["a", "b"]).acquire_if_free().await.unwrap().is_none());
    assert!(other.list("", None, 1).await.unwrap().is_empty(), "the free key was kept");
    transaction.commit().await.unwrap();
    assert!(other.lock_many(["a", "b"]).acquire_if_free().await.unwrap().is_some());
}

/// A server may scan the whole of a small table, and lock every row that it reads.
#[tokio::test]
async fn pinning_locks_no_other_rows() {
    let (pool, store) = open("others").await;
    let locker = Locker::new(store.clone());
    let _other = lock(&locker, "z").await;
    for count in [2, 8] {
        let keys = (0..count).map(|number| format!("{count}:{number}"));
        let guard = locker.lock_many(keys).acquire().await.unwrap();
        let mut transaction = pool.begin().await.unwrap();
        store.pin(&guard.held(), &mut transaction).await.unwrap();
        let free = "select lock_key from pin_others where lock_key = 'z' for update skip locked";
        assert_eq!(pool.fetch_all(free).await.unwrap().len(), 1, "{count}");
        let new = locker.lock(format!("new:{count}")).acquire().await.unwrap();
        new.release().await.unwrap();
        transaction.rollback().await.unwrap();
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn pinning_a_lock_of_another_store_fails_and_leaves_it_held() {
    let (pool, store) = open("elsewhere").await;
    let memory = Locker::new(MemoryStore::new());
    let guard = lock(&memory, "k").await;
    let mut transaction = pool.begin().await.unwrap();
    assert_not_pinned(store.pin(&guard.held(), &mut transaction).await, "memory");
    transaction.rollback().await.unwrap();

    // The same key is locked in the other table, or has no record there, or the table does not exist.
    let locker = Locker::new(store);
    let guard = lock(&locker, "k").await;
    let (other_pool, other) = open("other").await;
    let others = Locker::new(other.clone());
    for held_there in [true, false] {
        let there = if held_there { Some(lock(&others, "k").await) } else { None };
        let mut transaction = other_pool.begin().await.unwrap();
        assert_not_pinned(other.pin(&guard.held(), &mut transaction).await, "not visible");
        drop(transaction);
        drop(there);
    }
    let none = Options::new().table("pin_none").unwrap().from_pool(&pool);
    let mut transaction = pool.begin().await.unwrap();
    assert_not_pinned(none.pin(&guard.held(), &mut transaction).await, "not visible");
    transaction.rollback().await.unwrap();
    assert!(guard.is_held());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_pinned_lock_is_renewed_after_the_commit_and_delays_no_other() {
    let (pool, store) = open("renewal").await;
    let locker = Locker::new(store.clone());
    let free = locker.lock("free").expires(Duration::from_secs(2)).acquire().await.unwrap();

    let (mut pinned, mut transactions) = (Vec::new(), Vec::new());
    for _ in 0..12 {
        transactions.push(pool.begin().await.unwrap());
    }

    let since = Instant::now();
    for (n, transaction) in transactions.iter_mut().enumerate() {
        let guard =
            locker.lock(format!("pinned:{n}")).expires(Duration::from_secs(6)).acquire().await.unwrap();
        store.pin(&guard.held(), transaction).await.unwrap();
        pinned.push(guard);
    }

    // The renewals of pinned locks begin after two seconds, and have to wait for the transactions.
    while since.elapsed() < Duration::from_millis(3600) {
        sleep(TICK).await;
        assert!(free.is_held(), "renewals of pinned locks delayed the free one's, {:?}", since.elapsed());
    }

    for transaction in transactions {
        transaction.commit().await.unwrap();
    }
    sleep(Duration::from_secs(4)).await;

    for guard in pinned {
        assert!(guard.is_held());
        guard.release().await.unwrap();
    }
    free.release().await.unwrap();
}

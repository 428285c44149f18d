//! Functions whose work outlives them: `release = unit`, and the signatures that need no `release`.

use std::future::ready;
use std::sync::atomic::{AtomicU32, Ordering};

use lockattr::testing::{is_held, isolate};
use lockattr::{LockError, distributed_lock, unit};
use tokio::task::{JoinSet, yield_now};

use crate::support::WarningCounter;

#[derive(Default)]
struct Transaction(u32);

#[distributed_lock(key = "balance", wait = 30, release = unit)]
async fn add_one(transaction: &mut Transaction, balance: &AtomicU32) -> Result<(), LockError> {
    transaction.0 = transaction.0.max(balance.load(Ordering::SeqCst)) + 1;
    Ok(())
}

#[tokio::test]
async fn a_unit_holds_the_lock_until_the_commit() {
    static BALANCE: AtomicU32 = AtomicU32::new(0);
    let _locks = isolate();
    let commit = |_| {
        unit(async {
            let mut transaction = Transaction::default();
            add_one(&mut transaction, &BALANCE).await.unwrap();
            add_one(&mut transaction, &BALANCE).await.unwrap();
            yield_now().await;
            assert!(is_held("balance"));
            BALANCE.store(transaction.0, Ordering::SeqCst);
        })
    };
    assert!((0..50).map(commit).collect::<JoinSet<_>>().join_all().await.iter().all(Result::is_ok));
    assert_eq!((BALANCE.load(Ordering::SeqCst), is_held("balance")), (100, false));
}

#[tokio::test]
async fn a_unit_holds_every_kind_of_lock() {
    #[distributed_lock(keys = ["a", "b"], release = unit)]
    #[distributed_lock(key = "c", mode = read, release = unit)]
    #[distributed_lock(key = "d", permits = 1, release = unit)]
    #[distributed_lock(key = "e", renew = false, release = unit)]
    async fn lock_all() -> Result<(), LockError> {
        Ok(())
    }
    let _locks = isolate();
    let held = || ["a", "b", "c", "d", "e"].map(is_held);
    assert_eq!(
        Box::pin(unit(async { lock_all().await.map(|()| held()) })).await.unwrap().unwrap(),
        [true; 5]
    );
    assert_eq!(held(), [false; 5]);
}

#[tokio::test]
async fn outside_a_unit_the_body_does_not_run() {
    let (_locks, mut transaction) = (isolate(), Transaction::default());
    let error = add_one(&mut transaction, &AtomicU32::new(0)).await.unwrap_err();
    assert!(error.to_string().contains("lockattr::unit"), "{error}");
    assert_eq!(transaction.0, 0);
}

/// `tests/ui/fail/outlives_lock.rs` has the signatures that are rejected.
#[tokio::test]
async fn an_explicit_release_or_a_similar_name_is_accepted() {
    trait TaskExecutor<'a> {}
    impl TaskExecutor<'_> for () {}

    #[distributed_lock(key = "k", release = awaited)]
    async fn intended(_: &mut Transaction) -> Result<impl Future<Output = bool>, LockError> {
        Ok(ready(is_held("k")))
    }

    #[distributed_lock(key = "k")]
    async fn harmless(_payment: &Transaction, _: impl TaskExecutor<'_>) -> Result<Transaction, LockError> {
        Ok(Transaction(is_held("k").into()))
    }

    #[async_trait::async_trait]
    trait Listener {
        type Stream;
        async fn accept(&self) -> Result<Self::Stream, LockError>;
    }

    #[async_trait::async_trait]
    impl Listener for () {
        type Stream = bool;
        #[distributed_lock(key = "k")]
        async fn accept(&self) -> Result<Self::Stream, LockError> {
            Ok(is_held("k"))
        }
    }

    let (_locks, mut transaction) = (isolate(), Transaction::default());
    assert!(intended(&mut transaction).await.unwrap().await);
    assert_eq!(harmless(&transaction, ()).await.unwrap().0, 1);
    assert!(().accept().await.unwrap());
}

#[tokio::test]
async fn the_handle_is_valid_until_the_unit_ends() {
    #[distributed_lock(key = "k", release = unit, held = held)]
    async fn lock() -> Result<lockattr::Held, LockError> {
        Ok(held)
    }
    let _locks = isolate();
    let held = unit(async { lock().await.inspect(|held| assert!(held.is_held())) }).await.unwrap().unwrap();
    assert!(!held.is_held());
}

#[tokio::test]
async fn a_call_that_must_not_wait_says_why_and_is_not_skipped_silently() {
    #[distributed_lock(keys = ["unordered:{from}", "unordered:{to}"], wait = 30, release = unit)]
    async fn transfer(from: u32, to: u32) -> Result<(), LockError> {
        Ok(())
    }
    #[distributed_lock(keys = ["unordered:5", "unordered:6"], wait = 30, release = unit, on_busy = skip)]
    async fn skippable() -> Result<Option<()>, LockError> {
        Ok(Some(()))
    }
    let (locks, warnings) = (isolate(), WarningCounter::default());
    let _other_host = locks.lock("unordered:5").acquire().await.unwrap();
    let _subscriber = tracing::subscriber::set_default(warnings.clone());
    let transaction = unit(async {
        transfer(6, 7).await.unwrap();
        let error = transfer(5, 6).await.unwrap_err();
        assert!(error.is_busy() && error.to_string().ends_with("all keys at once"), "{error}");
        assert_eq!((skippable().await.unwrap(), warnings.count()), (None, 1));
    });
    Box::pin(transaction).await.unwrap();
}

//! The result of a call when the lock is already held.

use std::sync::atomic::{AtomicU32, Ordering};

use lockattr::{LockError, distributed_lock};

use crate::support::{WarningCounter, locker, run};

static RUNS: AtomicU32 = AtomicU32::new(0);

fn count_run() {
    RUNS.fetch_add(1, Ordering::SeqCst);
}

#[distributed_lock(key = "busy")]
async fn errors() -> Result<u8, LockError> {
    count_run();
    Ok(1)
}

#[distributed_lock(key = "busy", on_busy = skip)]
async fn option() -> Result<Option<u8>, LockError> {
    count_run();
    Ok(Some(1))
}

#[distributed_lock(key = "busy", on_busy = skip)]
async fn unit() -> Result<(), LockError> {
    count_run();
    Ok(())
}

#[distributed_lock(key = "busy", on_busy = skip, on_error = panic)]
async fn plain_unit() {
    count_run();
}

#[distributed_lock(key = "busy", on_busy = skip, on_error = panic)]
async fn plain_option() -> Option<u8> {
    count_run();
    Some(1)
}

#[distributed_lock(key = "busy", on_busy = value(Ok(name.len())))]
async fn value(name: &str) -> Result<usize, LockError> {
    count_run();
    Ok(0)
}

#[distributed_lock(key = "busy", on_busy = value(Ok(name)))]
async fn value_that_moves(name: String) -> Result<String, LockError> {
    count_run();
    Ok(name + "!")
}

#[distributed_lock(key = "busy", on_busy = value(7), on_error = panic)]
async fn plain_value() -> u8 {
    count_run();
    1
}

async fn assert_no_body_runs() {
    assert!(errors().await.unwrap_err().is_busy());
    assert_eq!(option().await.unwrap(), None);
    unit().await.unwrap();
    plain_unit().await;
    assert_eq!(plain_option().await, None);
    assert_eq!(value("abc").await.unwrap(), 3);
    assert_eq!(value_that_moves("a".into()).await.unwrap(), "a");
    assert_eq!(plain_value().await, 7);
    assert_eq!(RUNS.load(Ordering::SeqCst), 0);
}

#[test]
fn on_busy_decides_the_result_of_a_busy_call() {
    #[distributed_lock(key = "busy")]
    async fn enclosing() -> Result<(), LockError> {
        assert_no_body_runs().await;
        Ok(())
    }
    run(async {
        let guard = locker().lock("busy").acquire().await.unwrap();
        assert_no_body_runs().await;
        guard.release().await.unwrap();
        enclosing().await.unwrap();

        assert_eq!(option().await.unwrap(), Some(1));
        assert_eq!(value("abc").await.unwrap(), 0);
        assert_eq!(value_that_moves("a".into()).await.unwrap(), "a!");
        assert_eq!(plain_value().await, 1);
        assert_eq!(RUNS.load(Ordering::SeqCst), 4);
    });
}

#[test]
fn a_call_blocked_by_its_enclosing_lock_warns_once() {
    #[distributed_lock(key = "busy-nested", on_busy = skip)]
    async fn skips() -> Result<Option<u8>, LockError> {
        Ok(Some(1))
    }

    #[distributed_lock(key = "busy-nested", on_busy = value(Ok(0)))]
    async fn value() -> Result<u8, LockError> {
        Ok(1)
    }

    #[distributed_lock(key = "busy-nested")]
    async fn enclosing() -> Result<(), LockError> {
        for _ in 0..3 {
            assert_eq!((skips().await?, value().await?), (None, 0));
        }
        Ok(())
    }

    let warnings = WarningCounter::default();
    let in_use = async {
        let guard = locker().lock("busy-nested").acquire().await.unwrap();
        assert_eq!((skips().await.unwrap(), value().await.unwrap()), (None, 0));
        guard.release().await.unwrap();
    };
    tracing::subscriber::with_default(warnings.clone(), || run(in_use));
    assert_eq!(warnings.count(), 0);

    tracing::subscriber::with_default(warnings.clone(), || run(enclosing())).unwrap();
    assert_eq!(warnings.count(), 2);
}

#[test]
fn an_invalid_key_is_never_skipped() {
    #[distributed_lock(key = key, on_busy = skip)]
    async fn skips(key: &str) -> Result<(), LockError> {
        Ok(())
    }
    assert!(matches!(run(skips("")), Err(LockError::InvalidKey { .. })));
}

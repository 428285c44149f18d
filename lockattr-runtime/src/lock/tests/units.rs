//! Units of work: locks that hooks acquire inside a unit are held until it ends.

use super::*;
use crate::store::{Fault, FaultStore, Verb};
use crate::{current, holds, unit};

async fn lock_in_unit(locker: &Locker, key: &str) -> Result<(), LockError> {
    locker.lock(key).expires(3 * SECOND).wait(SECOND).in_unit().await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn locks_are_held_and_renewed_until_the_unit_ends() {
    let (locker, _) = locker();
    let ran = unit(async {
        assert!(current().is_none() && !holds("a"));
        lock_in_unit(&locker, "a").await?;
        lock_in_unit(&locker, "b").await?;
        lock_in_unit(&locker, "a").await?;
        assert_eq!(locker.held().len(), 2);
        assert_eq!(current().map(|held| held.key().to_owned()).as_deref(), Some("b"));
        tokio::time::sleep(30 * SECOND).await;
        assert!(holds("a") && holds("b"));
        assert!(is_key_held(&locker, "a").await && is_key_held(&locker, "b").await);
        Ok::<_, LockError>("done")
    });
    assert_eq!(ran.await.expect("nothing is lost").expect("both were free"), "done");
    assert!(!is_key_held(&locker, "a").await && !is_key_held(&locker, "b").await);
    assert!(locker.held().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_reentered_enclosing_lock_is_held_until_the_unit_ends() {
    let (locker, _) = locker();
    let ran = unit(async {
        lock_in_unit(&locker, "b").await?;
        let both = async |_| locker.lock_many(["a", "b"]).reentrant(true).in_unit().await.map(drop);
        locker.lock("a").run(both).await??;
        assert!(is_key_held(&locker, "a").await && is_key_held(&locker, "b").await);
        Ok::<_, LockError>(())
    });
    ran.await.expect("nothing is lost").expect("both were free");
    assert!(!is_key_held(&locker, "a").await && !is_key_held(&locker, "b").await);
}

#[tokio::test(start_paused = true)]
async fn hooks_that_run_at_the_same_time_share_a_lock() {
    let locker = Locker::simulated(FaultStore::new(store()), &SimMachine::new(1));
    let hook = || async { locker.lock("k").wait(Wait::Forever).in_unit().await.map(|held| held.token()) };
    let ran = tokio::time::timeout(60 * SECOND, unit(async { tokio::join!(hook(), hook(), hook()) }));
    let tokens = ran.await.expect("none waits for another").expect("nothing is lost");
    let (Ok(one), Ok(two), Ok(three)) = tokens else { panic!("{tokens:?}") };
    assert!(one == two && two == three);
}

#[tokio::test(start_paused = true)]
async fn a_multi_key_hook_reenters_keys_that_concurrent_hooks_acquire() {
    let (locker, _) = locker();
    let other = locker.lock("b").acquire().await.expect("it is free");
    let hook = async |keys: &[&str]| locker.lock_many(keys).wait(Wait::Forever).in_unit().await.map(drop);
    let work = unit(async {
        tokio::join!(hook(&["a", "b"]), hook(&["a"]), hook(&["b"]), async {
            tokio::time::sleep(SECOND).await;
            drop(other);
        })
    });
    let done = tokio::time::timeout(60 * SECOND, work).await.expect("none waits for another");
    assert!(matches!(done, Ok((Ok(()), Ok(()), Ok(()), ()))), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn a_nested_unit_reenters_a_key_that_its_outer_unit_acquires_meanwhile() {
    let (locker, _) = locker();
    let other = locker.lock("k").acquire().await.expect("it is free");
    let hook = async || locker.lock("k").wait(Wait::Forever).in_unit().await.map(drop);
    let work = unit(async {
        tokio::join!(hook(), unit(hook()), async {
            tokio::time::sleep(SECOND).await;
            drop(other);
        })
    });
    let done = tokio::time::timeout(60 * SECOND, work).await.expect("none waits for another");
    assert!(matches!(done, Ok((Ok(()), Ok(Ok(())), ()))), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn concurrent_hooks_each_keep_their_own_wait_limit() {
    let (locker, machine) = locker();
    let _other = locker.lock("k").acquire().await.expect("it is free");
    let hook = async |wait: Wait| locker.lock("k").wait(wait).in_unit().await.map(drop);
    let work = unit(async {
        let mut left = Box::pin(hook(Wait::Forever));
        assert!(!poll_once(left.as_mut()).await);
        let started = machine.now();
        let (one, two) = tokio::join!(hook(SECOND.into()), hook(SECOND.into()));
        assert!(one.is_err_and(|error| error.is_busy()) && two.is_err_and(|error| error.is_busy()));
        machine.now().since(started)
    });
    assert!(work.await.expect("nothing is lost") < SECOND * 3 / 2);
}

#[tokio::test(start_paused = true)]
async fn another_hooks_acquisition_does_not_extend_a_wait() {
    let (locker, machine) = locker();
    let _other = locker.lock("b").acquire().await.expect("it is free");
    let started = machine.now();
    let work = unit(async {
        tokio::join!(locker.lock_many(["a", "b"]).wait(SECOND).in_unit(), async {
            tokio::time::sleep(SECOND * 9 / 10).await;
            lock_in_unit(&locker, "a").await
        })
    });
    let (both, one) = work.await.expect("nothing is lost");
    assert!(both.is_err_and(|error| error.is_busy()) && one.is_ok());
    assert!(machine.now().since(started) < SECOND * 3 / 2);
}

#[tokio::test(start_paused = true)]
async fn ending_a_unit_waits_for_only_one_release_timeout() {
    let store = FaultStore::new(store());
    let machine = SimMachine::new(1);
    let locker = Locker::simulated(store.clone(), &machine);
    let work = unit(async {
        for key in ["a", "b", "c", "d"] {
            locker.lock(key).in_unit().await.expect("it is free");
        }
        store.faults().always(Verb::Release, Fault::Hang);
        machine.now()
    });
    let ended = work.await.expect("nothing is lost");
    assert!(machine.now().since(ended) < 6 * SECOND);
    store.faults().heal();
    for key in ["a", "b", "c", "d"] {
        tokio::time::sleep(10 * SECOND).await;
        assert!(!is_key_held(&locker, key).await, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_or_a_panic_releases_the_units_locks() {
    let (locker, _) = locker();
    let ran = unit(async {
        lock_in_unit(&locker, "k").await.expect("it is free");
        Err::<(), _>("the statement failed")
    });
    assert_eq!(ran.await.expect("nothing is lost"), Err("the statement failed"));
    assert!(!is_key_held(&locker, "k").await);

    let inside = locker.clone();
    let task = tokio::spawn(unit(async move {
        lock_in_unit(&inside, "k").await.expect("it is free");
        panic!("in the unit");
    }));
    assert!(task.await.is_err_and(|error| error.is_panic()));
    wait_until_free(&locker, "k").await;
}

#[tokio::test(start_paused = true)]
async fn a_unit_dropped_at_any_poll_leaks_no_lease() {
    for polls in 0..40 {
        let (locker, _) = locker();
        let work = async {
            lock_in_unit(&locker, "a").await.expect("it is free");
            tokio::task::yield_now().await;
            lock_in_unit(&locker, "b").await.expect("it is free");
        };
        {
            let mut work = std::pin::pin!(unit(work));
            for _ in 0..polls {
                if poll_once(work.as_mut()).await {
                    break;
                }
                tokio::time::advance(Duration::from_millis(1)).await;
            }
        }
        wait_until_settled(&locker, "a", 1).await;
        wait_until_free(&locker, "b").await;
    }
}

#[tokio::test(start_paused = true)]
async fn losing_one_lock_stops_the_unit_and_releases_the_others() {
    let (locker, _) = locker();
    let gone = std::cell::Cell::new(false);
    let ran = unit(async {
        struct SetOnDrop<'a>(&'a std::cell::Cell<bool>);
        impl Drop for SetOnDrop<'_> {
            fn drop(&mut self) {
                self.0.set(true);
            }
        }
        let _transaction = SetOnDrop(&gone);
        lock_in_unit(&locker, "a").await.expect("it is free");
        lock_in_unit(&locker, "b").await.expect("it is free");
        let record = locker.inspect("a").await.expect("the store answers").expect("it is held");
        locker.force_release("a", record.token).await.expect("the store answers");
        // The unit is not polled any more once the renewal has noticed the loss.
        tokio::time::sleep(30 * SECOND).await;
    });
    let error = ran.await.expect_err("it was forced");
    assert!(error.is_lost() && error.key() == Some("a"), "{error}");
    assert!(gone.get());
    wait_until_settled(&locker, "b", 10).await;
}

#[tokio::test(start_paused = true)]
async fn a_unit_shares_locks_with_enclosing_and_nested_bodies() {
    let (locker, _) = locker();
    let around = locker.lock("k").run(async |held| {
        unit(async {
            lock_in_unit(&locker, "k").await?;
            assert_eq!(locker.held().len(), 1);
            assert!(current().is_some_and(|inner| inner.token() == held.token()));
            // As in a body, a non-reentrant request for a held key is rejected.
            let again = locker.lock("k").acquire().await.map(drop);
            assert!(matches!(again, Err(LockError::WouldDeadlock { .. })), "{again:?}");
            Ok::<_, LockError>(())
        })
        .await?
    });
    around.await.expect("it is free").expect("it is held already");
    assert!(!is_key_held(&locker, "k").await);

    let inside = unit(async {
        locker.lock("k").run(async |_| lock_in_unit(&locker, "k").await).await??;
        assert!(is_key_held(&locker, "k").await, "the unit keeps what the body has given up");
        unit(lock_in_unit(&locker, "k")).await??;
        assert!(is_key_held(&locker, "k").await, "the inner unit shared it");
        unit(lock_in_unit(&locker, "inner")).await??;
        assert!(!is_key_held(&locker, "inner").await);
        Ok::<_, LockError>(())
    });
    inside.await.expect("nothing is lost").expect("all is free");
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn in_unit_fails_outside_a_unit() {
    let (locker, _) = locker();
    let rejected = lock_in_unit(&locker, "k").await.expect_err("nobody would keep it");
    assert!(matches!(rejected, LockError::InvalidOptions { .. }), "{rejected}");
    assert!(rejected.to_string().contains("lockattr::unit"), "{rejected}");

    // A body that holds the key keeps it. A body that holds another key, or has lost this one, does not.
    let inside = async |key| {
        locker.lock("k").run(async |_| lock_in_unit(&locker, key).await).await.expect("it is free")
    };
    inside("k").await.expect("the body has it");
    assert!(inside("other").await.is_err());
    let lost = locker.lock("k").on_lost(crate::OnLost::Continue).max_hold(SECOND).run(async |_| {
        tokio::time::sleep(2 * SECOND).await;
        lock_in_unit(&locker, "k").await
    });
    assert!(lost.await.expect("it is free").is_err_and(|error| error.is_lost()));

    // It is also rejected in a task spawned inside the unit, and after the unit has ended.
    let inside = locker.clone();
    let spawned = unit(async { tokio::spawn(async move { lock_in_unit(&inside, "k").await }).await });
    assert!(spawned.await.expect("nothing is lost").expect("it does not panic").is_err());
    let mut late = Box::pin(lock_in_unit(&locker, "k"));
    let blocker = locker.lock("k").acquire().await.expect("it is free");
    unit(async { assert!(!poll_once(late.as_mut()).await) }).await.expect("nothing is held");
    blocker.release().await.expect("it is ours");
    assert!(late.await.is_err());
    wait_until_free(&locker, "k").await;
}

#[tokio::test(start_paused = true)]
async fn the_future_of_a_unit_is_send() {
    let (locker, _) = locker();
    assert_send(unit(lock_in_unit(&locker, "k"))).await.expect("nothing is lost").expect("it is free");
}

//! Bodies whose lease is lost while their transaction still pins the lock.

use std::sync::Mutex;

use super::*;
use crate::held::Held;

/// The store's response to a check of the transaction.
#[derive(Clone, Copy)]
enum Says {
    Open,
    Ended,
    Fails,
    Nothing,
    Panics,
}

/// A transaction that has pinned a lock.
#[derive(Clone)]
struct Transaction(Arc<Mutex<Says>>);

impl Transaction {
    /// Pins `held`. Without `has_pinned`, it only hands out a pin statement that may never run.
    fn of(held: &Held, has_pinned: bool) -> Self {
        let this = Self(Arc::new(Mutex::new(Says::Open)));
        for hold in held.holds() {
            let this = this.clone();
            let pin_check = move |_| -> crate::rt::future::Boxed<'static, _> {
                let status = *this.0.lock().expect("no panic");
                Box::pin(async move {
                    match status {
                        Says::Open => Ok(true),
                        Says::Ended => Ok(false),
                        Says::Fails => Err(StoreError::refused("out of reach")),
                        Says::Nothing => std::future::pending().await,
                        Says::Panics => std::panic::resume_unwind(Box::new("in the driver")),
                    }
                })
            };
            hold.pin(Arc::new(pin_check), has_pinned);
        }
        this
    }

    fn says(&self, status: Says) {
        *self.0.lock().expect("no panic") = status;
    }
}

/// Runs an endless body that pins its ten-second lock, and switches the transaction to `status` after `after`. Returns
/// how long the body ran.
async fn stopped_after(has_pinned: bool, after: Duration, status: Says) -> Duration {
    let (locker, machine) = locker();
    let started = machine.now();
    let ended = locker.lock("k").expires(10 * SECOND).renew(false).run(async |held| {
        let transaction = Transaction::of(&held, has_pinned);
        tokio::time::sleep(after).await;
        transaction.says(status);
        std::future::pending::<()>().await;
    });
    assert!(ended.await.expect_err("it is stopped").is_lost());
    machine.now().since(started)
}

#[track_caller]
fn is_between(from: u64, took: Duration, to: u64) {
    assert!(took >= Duration::from_millis(from) && took <= Duration::from_millis(to), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_takes_longer_than_the_lease_is_waited_for() {
    for has_pinned in [true, false] {
        let (locker, _) = locker();
        let ended = locker.lock("k").expires(SECOND * 10).renew(false).run(async |held| {
            let transaction = Transaction::of(&held, has_pinned);
            tokio::time::sleep(600 * SECOND).await;
            transaction.says(Says::Ended);
            tokio::time::sleep(SECOND / 2).await;
            held.check().expect_err("the lease has run out").is_lost()
        });
        assert!(ended.await.expect("the body's own result"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_body_is_stopped_a_second_after_the_end_of_the_transaction() {
    is_between(61_000, stopped_after(true, 60 * SECOND, Says::Ended).await, 61_300);
    // The transaction had ended long before the loss.
    is_between(9_800, stopped_after(true, SECOND, Says::Ended).await, 9_950);
}

#[tokio::test(start_paused = true)]
async fn a_statement_that_was_never_run_gives_no_time_after_the_lease() {
    is_between(8_898, stopped_after(false, Duration::ZERO, Says::Ended).await, 9_900);
    is_between(8_898, stopped_after(false, Duration::ZERO, Says::Nothing).await, 9_900);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_says_nothing_more_ends_the_body() {
    for status in [Says::Fails, Says::Nothing] {
        is_between(64_700, stopped_after(true, 60 * SECOND, status).await, 65_000);
    }
    is_between(60_000, stopped_after(true, 60 * SECOND, Says::Panics).await, 60_300);
}

#[tokio::test(start_paused = true)]
async fn renewal_shows_that_the_transaction_has_ended() {
    let (locker, machine) = locker();
    let started = machine.now();
    let ended = locker.lock("k").expires(10 * SECOND).run(async |held| {
        // The check reports an open transaction, but the renewals succeed, so it must have ended.
        Transaction::of(&held, true);
        tokio::time::sleep(20 * SECOND).await;
        assert!(held.is_held());
        locker.force_release("k", held.token()).await.expect("it is held");
        std::future::pending::<()>().await;
    });
    assert!(ended.await.expect_err("it is stopped").is_lost());
    is_between(20_000, machine.now().since(started), 24_000);
}

#[tokio::test(start_paused = true)]
async fn an_inner_body_and_the_one_around_it_run_on_together() {
    let (locker, _) = locker();
    let request = locker.lock("k").expires(10 * SECOND).renew(false);
    let inner = request.clone().reentrant(true);
    let ended = request.run(async |_| {
        let inner = inner.run(async |held| {
            let transaction = Transaction::of(&held, true);
            tokio::time::sleep(60 * SECOND).await;
            transaction.says(Says::Ended);
            7
        });
        inner.await.expect("it runs on")
    });
    assert_eq!(ended.await.expect("it runs on"), 7);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_of_one_of_several_keys_keeps_them_all() {
    let (locker, _) = locker();
    let ended = locker.lock_many(["a", "b"]).expires(10 * SECOND).renew(false).run(async |held| {
        let _transaction = Transaction::of(&held, true);
        tokio::time::sleep(60 * SECOND).await;
    });
    ended.await.expect("it runs on");
}

#[tokio::test(start_paused = true)]
async fn max_hold_ends_a_body_that_hangs_in_its_transaction() {
    let (locker, machine) = locker();
    let started = machine.now();
    let ended = locker.lock("k").expires(10 * SECOND).renew(false).max_hold(30 * SECOND).run(async |held| {
        let _transaction = Transaction::of(&held, true);
        std::future::pending::<()>().await;
    });
    assert!(ended.await.expect_err("it is stopped").is_lost());
    is_between(30_000, machine.now().since(started), 30_300);
}

#[tokio::test(start_paused = true)]
async fn a_unit_and_a_body_under_a_locker_that_is_shut_down_run_on() {
    let (locker, _) = locker();
    let ending = locker.clone();
    let done = crate::unit(async {
        let held = locker.lock("k").expires(10 * SECOND).in_unit().await.expect("it is free");
        let _transaction = Transaction::of(&held, true);
        assert_eq!(ending.shutdown(SECOND).await.len(), 1);
        tokio::time::sleep(60 * SECOND).await;
        assert!(!held.is_held());
    });
    done.await.expect("it runs on");
}

#[tokio::test(start_paused = true)]
async fn a_process_that_was_paused_asks_before_it_stops_its_body() {
    let (locker, machine) = locker();
    let body = locker.lock("k").expires(10 * SECOND).renew(false).run(async |held| {
        let _transaction = Transaction::of(&held, true);
        tokio::time::sleep(20 * SECOND).await;
        tokio::time::sleep(20 * SECOND).await;
    });
    let body = tokio::spawn(machine.run(body));
    tokio::time::sleep(SECOND).await;
    machine.pause();
    tokio::time::sleep(600 * SECOND).await;
    machine.resume();
    body.await.expect("no panic").expect("it runs on");
}

/// The server's clock may jump forward during the commit. The store then reports the lease as lost, although the pin
/// still excludes other holders.
#[tokio::test(start_paused = true)]
async fn a_loss_that_the_store_tells_waits_for_the_transaction() {
    let (locker, _) = locker();
    let ended = locker.lock("k").expires(60 * SECOND).run(async |held| {
        let _transaction = Transaction::of(&held, true);
        locker.force_release("k", held.token()).await.expect("it is held");
        tokio::time::sleep(30 * SECOND).await;
    });
    ended.await.expect("it runs on");
}

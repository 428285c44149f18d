//! Bodies whose lease is lost while their transaction still pins the lock.

use std::sync::Mutex;

use super::*;
use crate::held::Held;

/// The store's response to a check of the transaction.
#[derive(Clone, Copy)]
enum PinResponse {
    Open,
    Ended,
    Fails,
    Hangs,
    Panics,
}

/// A transaction that has pinned a lock.
#[derive(Clone)]
struct Transaction(Arc<Mutex<PinResponse>>);

impl Transaction {
    /// Pins `held`. Without `has_pinned`, it only hands out a pin statement that may never run.
    fn pin(held: &Held, has_pinned: bool) -> Self {
        let this = Self(Arc::new(Mutex::new(PinResponse::Open)));
        for hold in held.holds() {
            let this = this.clone();
            let pin_check = move |_| -> crate::rt::future::BoxFuture<'static, _> {
                let status = *this.0.lock().expect("no panic");
                Box::pin(async move {
                    match status {
                        PinResponse::Open => Ok(true),
                        PinResponse::Ended => Ok(false),
                        PinResponse::Fails => Err(StoreError::refused("out of reach")),
                        PinResponse::Hangs => std::future::pending().await,
                        PinResponse::Panics => std::panic::resume_unwind(Box::new("in the driver")),
                    }
                })
            };
            hold.record_pin_or_possible_pin(Arc::new(pin_check), has_pinned);
        }
        this
    }

    fn set_response(&self, status: PinResponse) {
        *self.0.lock().expect("no panic") = status;
    }
}

/// Runs an endless body that pins its ten-second lock, and switches the transaction to `status` after `after`. Returns
/// how long the body ran.
async fn time_until_body_stops(has_pinned: bool, after: Duration, status: PinResponse) -> Duration {
    let (locker, machine) = locker();
    let started = machine.now();
    let ended = locker.lock("k").expires(10 * SECOND).renew(false).run(async |held| {
        let transaction = Transaction::pin(&held, has_pinned);
        tokio::time::sleep(after).await;
        transaction.set_response(status);
        std::future::pending::<()>().await;
    });
    assert!(ended.await.expect_err("it is stopped").is_lost());
    machine.now().since(started)
}

#[track_caller]
fn assert_between_millis(from: u64, took: Duration, to: u64) {
    assert!(took >= Duration::from_millis(from) && took <= Duration::from_millis(to), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_takes_longer_than_the_lease_is_waited_for() {
    for has_pinned in [true, false] {
        let (locker, _) = locker();
        let ended = locker.lock("k").expires(SECOND * 10).renew(false).run(async |held| {
            let transaction = Transaction::pin(&held, has_pinned);
            tokio::time::sleep(600 * SECOND).await;
            transaction.set_response(PinResponse::Ended);
            tokio::time::sleep(SECOND / 2).await;
            held.check().expect_err("the lease has run out").is_lost()
        });
        assert!(ended.await.expect("the body's own result"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_body_is_stopped_a_second_after_the_end_of_the_transaction() {
    assert_between_millis(61_000, time_until_body_stops(true, 60 * SECOND, PinResponse::Ended).await, 61_300);
    // The transaction had ended long before the loss.
    assert_between_millis(9_800, time_until_body_stops(true, SECOND, PinResponse::Ended).await, 9_950);
}

#[tokio::test(start_paused = true)]
async fn a_pin_statement_that_never_ran_does_not_extend_the_body() {
    assert_between_millis(
        8_898,
        time_until_body_stops(false, Duration::ZERO, PinResponse::Ended).await,
        9_900,
    );
    assert_between_millis(
        8_898,
        time_until_body_stops(false, Duration::ZERO, PinResponse::Hangs).await,
        9_900,
    );
}

#[tokio::test(start_paused = true)]
async fn the_body_stops_when_pin_checks_fail_or_hang() {
    for status in [PinResponse::Fails, PinResponse::Hangs] {
        assert_between_millis(64_700, time_until_body_stops(true, 60 * SECOND, status).await, 65_000);
    }
    assert_between_millis(
        60_000,
        time_until_body_stops(true, 60 * SECOND, PinResponse::Panics).await,
        60_300,
    );
}

#[tokio::test(start_paused = true)]
async fn a_successful_renewal_ends_the_pin_so_a_later_loss_stops_the_body() {
    let (locker, machine) = locker();
    let started = machine.now();
    let ended = locker.lock("k").expires(10 * SECOND).run(async |held| {
        // The check reports an open transaction, but the renewals succeed, so it must have ended.
        Transaction::pin(&held, true);
        tokio::time::sleep(20 * SECOND).await;
        assert!(held.is_held());
        locker.force_release("k", held.token()).await.expect("it is held");
        std::future::pending::<()>().await;
    });
    assert!(ended.await.expect_err("it is stopped").is_lost());
    assert_between_millis(20_000, machine.now().since(started), 24_000);
}

#[tokio::test(start_paused = true)]
async fn a_pin_keeps_both_a_reentered_body_and_its_outer_body_running() {
    let (locker, _) = locker();
    let request = locker.lock("k").expires(10 * SECOND).renew(false);
    let inner = request.clone().reentrant(true);
    let ended = request.run(async |_| {
        let inner = inner.run(async |held| {
            let transaction = Transaction::pin(&held, true);
            tokio::time::sleep(60 * SECOND).await;
            transaction.set_response(PinResponse::Ended);
            7
        });
        inner.await.expect("it runs on")
    });
    assert_eq!(ended.await.expect("it runs on"), 7);
}

#[tokio::test(start_paused = true)]
async fn a_pin_keeps_a_multi_key_body_running() {
    let (locker, _) = locker();
    let ended = locker.lock_many(["a", "b"]).expires(10 * SECOND).renew(false).run(async |held| {
        let _transaction = Transaction::pin(&held, true);
        tokio::time::sleep(60 * SECOND).await;
    });
    ended.await.expect("it runs on");
}

#[tokio::test(start_paused = true)]
async fn max_hold_ends_a_body_that_hangs_in_its_transaction() {
    let (locker, machine) = locker();
    let started = machine.now();
    let ended = locker.lock("k").expires(10 * SECOND).renew(false).max_hold(30 * SECOND).run(async |held| {
        let _transaction = Transaction::pin(&held, true);
        std::future::pending::<()>().await;
    });
    assert!(ended.await.expect_err("it is stopped").is_lost());
    assert_between_millis(30_000, machine.now().since(started), 30_300);
}

#[tokio::test(start_paused = true)]
async fn a_pinned_unit_keeps_running_after_a_shutdown() {
    let (locker, _) = locker();
    let ending = locker.clone();
    let done = crate::unit(async {
        let held = locker.lock("k").expires(10 * SECOND).in_unit().await.expect("it is free");
        let _transaction = Transaction::pin(&held, true);
        assert_eq!(ending.shutdown(SECOND).await.len(), 1);
        tokio::time::sleep(60 * SECOND).await;
        assert!(!held.is_held());
    });
    done.await.expect("it runs on");
}

#[tokio::test(start_paused = true)]
async fn a_resumed_process_checks_the_pin_before_stopping_the_body() {
    let (locker, machine) = locker();
    let body = locker.lock("k").expires(10 * SECOND).renew(false).run(async |held| {
        let _transaction = Transaction::pin(&held, true);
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
async fn a_pinned_body_survives_a_loss_reported_by_the_store() {
    let (locker, _) = locker();
    let ended = locker.lock("k").expires(60 * SECOND).run(async |held| {
        let _transaction = Transaction::pin(&held, true);
        locker.force_release("k", held.token()).await.expect("it is held");
        tokio::time::sleep(30 * SECOND).await;
    });
    ended.await.expect("it runs on");
}

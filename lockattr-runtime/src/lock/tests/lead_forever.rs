//! What follows when a leader's body ends.

use std::cell::{Cell, RefCell};
use std::future::pending;

use tokio::time::{Instant, sleep};

use super::log::Log;
use super::*;
use crate::{Leader, LockBuilder};

type Outcome = Result<(), &'static str>;

/// Leads for `time` with a body that gets the number of earlier terms. Returns the seconds between the terms' starts.
async fn gaps(
    request: LockBuilder,
    time: Duration,
    body: impl AsyncFn(usize, Leader) -> Outcome,
) -> Vec<f64> {
    let starts = RefCell::new(Vec::new());
    let election = request.lead_forever(async |leader| {
        let earlier = starts.borrow().len();
        starts.borrow_mut().push(Instant::now());
        body(earlier, leader).await
    });
    cancel_after(time, election).await;

    starts.take().windows(2).map(|pair| (pair[1] - pair[0]).as_secs_f64()).collect()
}

#[tokio::test(start_paused = true)]
async fn every_end_is_logged_and_followed_by_a_term() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, _) = locker();

    let gaps = gaps(locker.lock_many(["j", "k"]), 100 * SECOND, async |term, leader| match term {
        0 => Err("the broker is down"),
        1 => std::panic::resume_unwind(Box::new("a bad row")),
        2 => Ok(()),
        3 => {
            locker.force_release("j", leader.token()).await.expect("it is held");
            Err("a stale token")
        }
        _ => pending().await,
    })
    .await;

    assert_eq!(gaps.len(), 4);
    for text in ["the broker is down", "the leader panicked: a bad row", "body returned", "a stale token"] {
        assert_eq!(log.text().matches(text).count(), 1, "{text}: {}", log.text());
    }
    // Dropping the future has resigned.
    wait_until_settled(&locker, "k", 10).await;
}

#[tokio::test(start_paused = true)]
async fn the_delay_grows_until_a_term_lasts_a_minute() {
    let (locker, _) = locker();
    let body = async |term, _| if term == 7 { pending().await } else { Err("down") };
    let gaps = gaps(locker.lock("k").max_hold(70 * SECOND), 300 * SECOND, body).await;

    for (gap, least) in gaps[..10].iter().zip([1.0, 2.0, 4.0, 8.0, 15.0, 15.0, 15.0, 70.0, 1.0, 2.0]) {
        assert!((least..least * 2.01).contains(gap), "{gaps:?}");
    }
    assert!(gaps[7] < 80.1, "after `max_hold`, the key only settles: {gaps:?}");
    assert!((gaps[5] - gaps[6]).abs() > 0.01, "no jitter: {gaps:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_a_delay_and_silences_only_ok() {
    for (drains, outcome, lines) in [(false, Ok(()), 1), (true, Ok(()), 0), (true, Err("unsent"), 1)] {
        let log = Log::default();
        let _default = tracing::subscriber::set_default(log.clone());
        let (locker, _) = locker();
        // A spawned body need not be `Sync`.
        let outcome = Cell::new(outcome);
        let election = tokio::spawn(locker.lock("k").lead_forever(async move |leader: Leader| {
            if drains {
                leader.shutdown_signal().await;
            }
            outcome.get()
        }));
        sleep(SECOND / 10).await;

        let started = Instant::now();
        assert!(locker.shutdown(10 * SECOND).await.is_empty());
        assert!(matches!(election.await, Ok(Ok(()))));
        assert!(started.elapsed() < SECOND / 2);
        assert_eq!(log.text().matches("the leader's body").count(), lines, "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn a_mistake_is_logged_and_returned() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, _) = locker();

    let [_, reader, permit, window, _] = kinds(&locker);
    for request in [reader, permit, window, locker.lock("a\nb")] {
        request.lead_forever(|_| pending::<Outcome>()).await.expect_err("it is invalid");
    }
    assert_eq!(log.text().matches("leader election stopped").count(), 4);
}

#[tokio::test(start_paused = true)]
async fn lead_warns_once_if_it_leaves_outside_a_shutdown() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, _) = locker();
    for _ in 0..2 {
        assert!(matches!(locker.lock("k").lead(async |_| 7).await, Ok(Some(7))));
    }

    let draining = tokio::spawn(locker.lock("k").lead(async |leader| leader.shutdown_signal().await));
    sleep(SECOND).await;
    locker.shutdown(SECOND).await;
    assert!(matches!(draining.await, Ok(Ok(Some(())))));

    assert_eq!(log.text().matches("use `lead_forever`").count(), 1, "{}", log.text());
}

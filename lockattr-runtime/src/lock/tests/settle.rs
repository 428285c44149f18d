//! `on_cancel = settle`: a body that is cut off keeps its key while its last request ends.

use std::future::pending;

use tokio::time::{Instant, sleep};

use super::log::Log;
use super::*;
use crate::lease::RunOutcome;
use crate::store::{Fault, Verb};
use crate::{LockBuilder, OnCancel};

const MILLI: Duration = Duration::from_millis(1);

async fn hang(request: LockBuilder) -> Result<(), LockError> {
    request.run(async |_| pending().await).await
}

/// Asserts that `key` becomes free after `time`.
async fn assert_settles(locker: &Locker, key: &str, time: Duration) {
    let started = Instant::now();
    while is_key_held(locker, key).await {
        assert!(started.elapsed() < time + 5 * MILLI, "{key} is still held after {time:?}");
        sleep(MILLI).await;
    }
    assert!(started.elapsed() + 5 * MILLI >= time, "{key} was free after {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_time_grows_with_the_hold_within_its_limits() {
    for (held, expires, kept) in [(1, 60, 1_000), (500, 60, 1_500), (30_000, 60, 10_000), (30_000, 6, 2_000)]
    {
        let (locker, _) = locker();
        cancel_after(held * MILLI, hang(locker.lock("k").expires(expires * SECOND))).await;
        assert_settles(&locker, "k", kept * MILLI).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_dropped_early_settles_for_twice_the_usual_hold_of_its_own_call_site() {
    let (locker, _) = locker();
    let sites = [(locker.lock("k"), 0, 5), (locker.lock("k"), 20, 40), (locker.lock("k"), 1_500, 3_000)];
    for _ in 0..3 {
        for (request, usual, kept) in sites.clone() {
            let body = async |_| {
                if usual > 0 {
                    sleep(usual * MILLI).await;
                }
            };
            request.clone().run(body).await.expect("it is free");
            cancel_after(MILLI, hang(request)).await;
            assert!(is_key_held(&locker, "k").await);
            assert_settles(&locker, "k", kept * MILLI).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_key_keeps_up_although_one_client_in_ten_leaves() {
    let (locker, _) = locker();
    let request = locker.lock("k").wait(5 * SECOND);
    let mut calls = tokio::task::JoinSet::new();
    for index in 1..=1_000 {
        let request = request.clone();
        calls.spawn(async move {
            let (started, (entered, has_entered)) = (Instant::now(), tokio::sync::oneshot::channel());
            let leave = async {
                has_entered.await.expect("the body starts");
                if index % 10 == 0 { sleep(2 * MILLI).await } else { pending().await }
            };
            let call = request.run(async |_| {
                entered.send(()).expect("the client waits");
                sleep(4 * MILLI).await;
            });
            tokio::select! { result = call => result.expect("it waits"), () = leave => () }
            started.elapsed()
        });
        sleep(6 * MILLI).await;
    }
    let slowest = calls.join_all().await.into_iter().max();
    assert!(slowest < Some(50 * MILLI), "{slowest:?}");
}

#[tokio::test(start_paused = true)]
async fn every_kind_but_a_reader_settles_after_a_drop_or_max_hold() {
    for is_dropped in [true, false] {
        for_each_kind(async |locker, request| {
            let kept = if request.get_options().read { Duration::ZERO } else { 1_500 * MILLI };
            if is_dropped {
                cancel_after(500 * MILLI, hang(request)).await;
            } else {
                assert!(hang(request.max_hold(500 * MILLI)).await.is_err_and(|error| error.is_lost()));
            }
            assert_settles(locker, "k", kept).await;
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_return_a_panic_or_on_cancel_release_frees_the_key_at_once() {
    let (locker, _) = locker();
    for panics in [false, true] {
        let call = locker.lock("k").run(async move |_| {
            sleep(SECOND).await;
            assert!(!panics);
        });
        assert_eq!(tokio::spawn(call).await.is_err(), panics);
        assert_settles(&locker, "k", Duration::ZERO).await;
    }
    cancel_after(SECOND, hang(locker.lock("k").on_cancel(OnCancel::Release))).await;
    assert_settles(&locker, "k", Duration::ZERO).await;
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_not_extended_for_it() {
    let (locker, store) = faulty_locker();
    cancel_after(5 * SECOND, hang(locker.lock("k").expires(6 * SECOND).renew(false))).await;
    sleep(800 * MILLI).await;
    assert!(is_key_held(&locker, "k").await);
    sleep(190 * MILLI).await;
    assert!(!is_key_held(&locker, "k").await);
    assert_eq!(store.faults().calls(Verb::Renew), 0);
}

#[tokio::test(start_paused = true)]
async fn a_finish_body_that_cannot_expire_settles() {
    let (locker, _) = locker();
    let limited = locker.lock("k").max_hold(SECOND);
    for request in [limited.clone().renew(false), limited.clone().min_hold(SECOND / 2)] {
        assert!(request.run_to_completion(|_| pending::<()>()).await.is_err());
        assert_settles(&locker, "k", 3 * SECOND).await;
    }
    let reentered = locker.lock("k").reentrant(true).run_to_completion(|_| pending::<()>());
    drop(limited.min_hold(SECOND / 2).run(async |_| reentered.await).await);
    assert_settles(&locker, "k", 3 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn a_unit_settles_when_it_is_dropped_or_loses_another_key() {
    for limit in [SECOND, 100 * SECOND] {
        let (locker, _) = locker();
        let work = crate::unit(async {
            locker.lock("row").in_unit().await?;
            locker.lock("poll").on_cancel(OnCancel::Release).in_unit().await?;
            locker.lock("limited").max_hold(limit).in_unit().await?;
            pending::<Result<(), LockError>>().await
        });
        let is_lost = tokio::time::timeout(SECOND + MILLI, Box::pin(work)).await.is_ok();
        assert_eq!(is_lost, limit == SECOND);
        assert_settles(&locker, "poll", Duration::ZERO).await;
        assert_settles(&locker, "row", 3 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_guard_settles_only_if_it_is_dropped_with_a_body() {
    let (locker, _) = locker();
    let call = locker.lock("outer").run(async |_| {
        let moved = locker.lock("moved").await.expect("it is free");
        let _kept = locker.lock("kept").await.expect("it is free");
        tokio::spawn(async move {
            sleep(SECOND).await;
            drop(moved);
        });
        sleep(SECOND).await;
        assert_settles(&locker, "moved", Duration::ZERO).await;
        pending::<()>().await;
    });
    cancel_after(2 * SECOND, call).await;
    assert_settles(&locker, "kept", 6 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn a_guard_that_outlives_a_cut_off_body_ends_normally() {
    let (locker, _) = locker();
    let mut passed_on = None;
    let call = locker.lock("outer").run(async |_| {
        passed_on = locker.lock("k").await.ok();
        pending::<()>().await;
    });
    cancel_after(SECOND, call).await;
    drop(passed_on.expect("it was free"));
    assert_settles(&locker, "k", Duration::ZERO).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_settles_for_twice_its_longest_await() {
    let (locker, _) = locker();
    let lead = |batch| {
        locker.lock("k").lead(async move |_| {
            loop {
                sleep(batch * MILLI).await;
            }
        })
    };
    for (batch, age, kept) in
        [(100, 30_000, 1_000), (3_000, 3_100, 6_000), (3_000, 2_000, 4_000), (9_000, 30_000, 10_000)]
    {
        cancel_after(age * MILLI, lead(batch)).await;
        assert_settles(&locker, "k", kept * MILLI).await;
    }
    let campaign = locker.lock("k").campaign().expect("its options are valid");
    sleep(30 * SECOND).await;
    drop(campaign);
    assert_settles(&locker, "k", SECOND).await;

    let leader = tokio::spawn(lead(100));
    sleep(30 * SECOND).await;
    let started = Instant::now();
    assert!(locker.shutdown(30 * SECOND).await.is_empty());
    assert_eq!(started.elapsed().as_secs(), 0);
    assert_eq!(locker.leader("k").await.expect("the store responds"), None);
    assert_settles(&locker, "k", SECOND).await;
    assert!(matches!(leader.await, Ok(Ok(None))));
}

#[tokio::test(start_paused = true)]
async fn the_lease_is_not_handed_off() {
    let (locker, _) = locker();
    let blocker = locker.lock("k").acquire().await.expect("it is free");
    let request = locker.lock("k").wait(Wait::Forever);
    let (first, second) = (tokio::spawn(hang(request.clone())), tokio::spawn(request.acquire()));
    sleep(SECOND).await;
    drop(blocker);
    sleep(MILLI).await;
    first.abort();
    let cancelled = Instant::now();
    drop(second.await.expect("no panic").expect("it waits"));
    assert!((SECOND..1_010 * MILLI).contains(&cancelled.elapsed()), "{:?}", cancelled.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_settling_permit_does_not_hide_one_that_is_being_released() {
    let (locker, store) = faulty_locker();
    let permit = || locker.lock("k").permits(2);
    let guard = permit().acquire().await.expect("it is free");
    cancel_after(3 * SECOND, hang(permit())).await;
    store.faults().once(Verb::Release, Fault::LateRequest(10 * MILLI));
    drop(guard);
    drop(permit().acquire().await.expect("the dropped guard's permit is free"));
}

#[tokio::test(start_paused = true)]
async fn neither_a_flush_nor_a_shutdown_waits_or_frees_the_key() {
    for grace in [None, Some(0), Some(30)] {
        let (locker, store) = faulty_locker();
        cancel_after(2 * SECOND, hang(locker.lock_many(["j", "k"]))).await;
        let started = Instant::now();
        match grace {
            Some(grace) => assert!(locker.shutdown(grace * SECOND).await.is_empty()),
            None => locker.flush().await,
        }
        assert!(started.elapsed() < 5 * MILLI, "{grace:?}: {:?}", started.elapsed());
        // The process has ended.
        store.faults().always(Verb::Release, Fault::Hang);
        tokio::join!(assert_settles(&locker, "j", 6 * SECOND), assert_settles(&locker, "k", 6 * SECOND));
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_cut_off_after_the_grace_period_settles_as_long() {
    let (locker, _) = locker();
    let call = tokio::spawn(hang(locker.lock("k")));
    sleep(SECOND).await;
    assert_eq!(locker.shutdown(SECOND).await.len(), 1);
    call.abort();
    assert_settles(&locker, "k", 6 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_cannot_shorten_the_lease_gets_the_release_on_time() {
    for is_supported in [false, true] {
        let (locker, store) = faulty_locker();
        if is_supported {
            store.faults().times(Verb::Release, 3, Fault::Refuse);
        } else {
            store.faults().hide(Feature::Settle);
        }
        cancel_after(SECOND, hang(locker.lock("k"))).await;
        assert_settles(&locker, "k", 3 * SECOND).await;
        sleep(SECOND).await;
        assert_eq!(store.faults().calls(Verb::Release), if is_supported { 5 } else { 1 });
    }
}

#[tokio::test(start_paused = true)]
async fn a_success_is_recorded_at_once_and_its_key_still_settles() {
    let (locker, _) = locker();
    let job = locker.lock("k").once_per(3_600 * SECOND).rerun_failed(true);
    let run = job.run_fallible(async |_| {
        cancel_after(SECOND, hang(locker.lock("k").reentrant(true))).await;
        Ok::<_, ()>(())
    });
    assert_eq!(run.await.expect("it is free"), Ok(()));
    locker.flush().await;
    let record = locker.inspect("k").await.expect("the store responds").expect("it has run");
    assert_eq!(record.last_run.map(|run| run.outcome), Some(RunOutcome::Succeeded));
    assert_settles(&locker, "k", 3 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn a_run_that_is_cut_off_before_an_exit_reads_as_failed_and_not_as_crashed() {
    for (rerun_failed, outcome) in [(false, RunOutcome::Unknown), (true, RunOutcome::Failed)] {
        let (locker, store) = faulty_locker();
        let job = locker.lock("k").once_per(3_600 * SECOND).rerun_failed(rerun_failed);
        cancel_after(SECOND, job.clone().run_fallible(|_| pending::<Result<(), ()>>())).await;
        locker.flush().await;
        store.faults().always(Verb::Release, Fault::Hang);
        assert_settles(&locker, "k", 3 * SECOND).await;
        let record = locker.inspect("k").await.expect("the store responds").expect("it has run");
        assert_eq!(record.last_run.map(|run| run.outcome), Some(outcome));
        assert_eq!(job.await.is_ok(), rerun_failed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_body_never_ran_is_no_usual_hold() {
    let (locker, _) = locker();
    let request = locker.lock_many(["a", "z"]).reentrant(true);
    let blocker = locker.lock("z").await.expect("it is free");
    let rejected = locker.lock("a").run(async |_| Box::pin(hang(request.clone())).await);
    assert!(rejected.await.expect("it is free").is_err_and(|error| error.is_busy()));
    blocker.release().await.expect("it was ours");
    cancel_after(MILLI, hang(request)).await;
    assert_settles(&locker, "z", SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn attempts_to_shorten_the_lease_back_off_and_end_when_the_release_is_due() {
    let (locker, store) = faulty_locker();
    store.faults().always(Verb::Release, Fault::Refuse);
    cancel_after(SECOND, hang(locker.lock("k"))).await;

    sleep(2_990 * MILLI).await;
    let attempts = store.faults().calls(Verb::Release);
    assert!((5..30).contains(&attempts), "{attempts}");

    sleep(SECOND).await;
    store.faults().heal();
    sleep(10 * SECOND).await;
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_ends_before_its_release_is_a_loss_only_if_it_was_not_shortened() {
    for is_shortened in [true, false] {
        let log = Log::default();
        let _default = tracing::subscriber::set_default(log.clone());
        let (locker, _) = if is_shortened { faulty_locker() } else { locker_without(Feature::Settle) };
        cancel_after(SECOND, hang(locker.lock("k"))).await;

        sleep(SECOND).await;
        let record = locker.inspect("k").await.expect("the store responds").expect("it settles");
        locker.force_release("k", record.token).await.expect("the store responds");
        sleep(5 * SECOND).await;

        assert_eq!(log.text().contains("lock lost"), !is_shortened, "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_minimum_hold_does_not_end_the_settling() {
    let (locker, _) = locker();
    cancel_after(SECOND, hang(locker.lock("k").min_hold(2 * SECOND))).await;
    assert_settles(&locker, "k", 3 * SECOND).await;
}

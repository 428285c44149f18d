//! Which bodies may acquire further locks during a shutdown.

use tokio::time::{Instant, sleep};

use super::log::Log;
use super::*;
use crate::LockBuilder;

/// Holds each kind of lock for a second.
async fn nest(locker: Locker) -> Result<(), LockError> {
    sleep(SECOND).await;
    locker.lock("window").once_per(3_600 * SECOND).run(async |_| ()).await?;
    nest_without_window(locker).await
}

async fn nest_without_window(locker: Locker) -> Result<(), LockError> {
    let [many, read, permit, _, plain] = kinds(&locker);
    for request in [many, read, permit, plain] {
        request.wait(SECOND).run(async |_| sleep(SECOND).await).await?;
    }
    Ok(())
}

/// Shuts `locker` down as soon as `call` has started, and returns the result of its body.
async fn during_shutdown<T>(locker: &Locker, call: impl Future<Output = Result<T, LockError>>) -> T {
    let shutdown = async {
        sleep(SECOND / 2).await;
        let outsider = async { locker.lock("outside").acquire().await };
        let (_, outsider) = tokio::join!(biased; locker.shutdown(20 * SECOND), outsider);
        assert!(is_rejected(&outsider));
    };
    tokio::join!(Box::pin(call), shutdown).0.expect("the body ends")
}

fn is_rejected<T>(result: &Result<T, LockError>) -> bool {
    matches!(result, Err(LockError::ShuttingDown { .. }))
}

#[tokio::test(start_paused = true)]
async fn jobs_may_nest_other_jobs_at_any_depth_and_other_bodies_may_not() {
    type Options = fn(LockBuilder) -> LockBuilder;
    let cases: [(Options, bool); 3] = [
        (|request| request.once_per(3_600 * SECOND), true),
        (|request| request.min_hold(60 * SECOND), true),
        (|request| request, false),
    ];
    for (options, has_started) in cases {
        let (locker, _) = locker();
        let middle = locker.lock("middle").run(async |_| nest(locker.clone()).await);
        let job = options(locker.lock("job")).run(async |_| middle.await?);
        let result = Box::pin(during_shutdown(&locker, job)).await;
        assert_eq!((result.is_ok(), is_rejected(&result)), (has_started, !has_started), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_finishing_body_may_nest_more_than_its_caller() {
    let (locker, _) = locker();
    let outer = locker.lock("job").run(async |_| {
        let inner = locker.lock("job").reentrant(true).run_to_completion(|_| nest(locker.clone()));
        inner.await.expect("it reenters").expect("it may nest");
        sleep(SECOND).await;
        locker.lock("k").min_hold(SECOND).acquire().await
    });
    assert!(is_rejected(&during_shutdown(&locker, outer).await));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_handles_the_shutdown_may_nest_locks_but_not_elections() {
    let (locker, _) = locker();
    let leader = locker.lock("leader").lead(async |leader| {
        leader.shutdown_signal().await;
        assert_eq!(locker.lock("other").lead(async |_| ()).await?, None);
        tokio::spawn(leader.scope().run(nest_without_window(locker.clone()))).await.expect("no panic")
    });
    assert!(matches!(during_shutdown(&locker, leader).await, Some(Ok(()))));
}

#[tokio::test(start_paused = true)]
async fn the_end_of_the_grace_period_rejects_nested_calls_and_waiters() {
    let store = store();
    let [locker, other] = [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    let _guard = other.lock("busy").acquire().await.expect("it is free");
    let started = Instant::now();
    let job = locker.lock("job").min_hold(SECOND).run(async |_| {
        let wait = || locker.lock("busy").wait(Wait::Forever).acquire();
        let (front, behind) = tokio::join!(wait(), wait());
        assert_eq!(started.elapsed(), 20 * SECOND + SECOND / 2);
        [front, behind, locker.lock("free").acquire().await]
    });
    assert!(during_shutdown(&locker, job).await.iter().all(is_rejected));
}

/// Whether a window, a minimum hold, and each of them with `rerun_failed` are admitted.
async fn admitted_jobs(locker: Locker) -> Result<[bool; 4], ()> {
    sleep(SECOND).await;
    let mut admitted = [false; 4];
    for (index, has_started) in admitted.iter_mut().enumerate() {
        let job = locker.lock(index.to_string()).rerun_failed(index >= 2);
        let job = if index % 2 == 0 { job.once_per(3_600 * SECOND) } else { job.min_hold(SECOND) };
        *has_started = !is_rejected(&job.acquire().await);
    }
    Ok(admitted)
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_repeated_may_only_nest_jobs_that_are_too() {
    let log = Log::default();
    let _subscriber = tracing::subscriber::set_default(log.clone());
    let expected = Ok([false, false, true, true]);
    let (first, _) = locker();
    let leader = first.lock("leader").lead(async |leader| {
        leader.shutdown_signal().await;
        admitted_jobs(first.clone()).await
    });
    assert_eq!(during_shutdown(&first, leader).await, Some(expected));
    let (second, _) = locker();
    let job = second.lock("job").once_per(3_600 * SECOND).rerun_failed(true);
    assert_eq!(during_shutdown(&second, job.run_fallible(|_| admitted_jobs(second.clone()))).await, expected);
    assert_eq!(log.text().matches("so that its successor runs the job").count(), 1);
    assert_eq!(log.text().matches("must be started again").count(), 1);
}

/// A locker, and its successor on the same store.
fn two_lockers() -> [Locker; 2] {
    let store = store();
    [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)))
}

fn repeated_job(locker: &Locker, key: &str) -> LockBuilder {
    let job = locker.lock(key).rerun_failed(true);
    if key == "outer" { job.min_hold(3_600 * SECOND) } else { job.once_per(86_400 * SECOND) }
}

/// Bills each tenant that is not yet billed, and ignores their errors.
async fn bill_tenants(locker: &Locker, billed: &AtomicU32) -> Result<(), ()> {
    for tenant in 0..20 {
        let bill = locker.lock(format!("tenant:{tenant}")).once_per(86_400 * SECOND).run(async |_| {
            sleep(SECOND / 5).await;
            billed.fetch_add(1, Ordering::Relaxed);
        });
        drop(bill.await);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_rejected_job_withholds_success_from_every_enclosing_run() {
    let log = Log::default();
    let _subscriber = tracing::subscriber::set_default(log.clone());
    let [first, successor] = two_lockers();
    let billed = AtomicU32::new(0);
    let run = async |locker: &Locker| {
        let inner = repeated_job(locker, "inner").run_fallible(|_| bill_tenants(locker, &billed));
        repeated_job(locker, "outer").run_fallible(async |_| inner.await.expect("it is not done")).await
    };
    assert_eq!(during_shutdown(&first, run(&first)).await, Ok(()));
    assert_eq!(billed.load(Ordering::Relaxed), 3);
    let text = log.text();
    let warnings: Vec<_> = text.lines().filter(|line| line.contains("must be started again")).collect();
    assert!(
        matches!(warnings[..], [inner, outer] if inner.contains("inner") && outer.contains("outer")),
        "{text}"
    );

    assert_eq!(run(&successor).await.expect("it is not done"), Ok(()));
    assert_eq!(billed.load(Ordering::Relaxed), 20);
    assert!(run(&successor).await.is_err_and(|error| error.is_done()));
}

#[tokio::test(start_paused = true)]
async fn a_rejected_job_also_revokes_a_success_that_was_already_marked() {
    let [first, successor] = two_lockers();
    let guard = repeated_job(&first, "inner").acquire().await.expect("it is free");
    guard.mark_success();
    let work = async {
        guard.held().scope().run(bill_tenants(&first, &AtomicU32::new(0))).await.expect("it ignores errors");
        guard.release().await
    };
    during_shutdown(&first, work).await;
    assert!(repeated_job(&successor, "inner").acquire().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn no_other_rejection_withholds_success() {
    let [first, successor] = two_lockers();
    let job = repeated_job(&first, "inner").run_fallible(async |_| {
        sleep(SECOND).await;
        assert_eq!(first.lock("election").lead(async |_| ()).await?, None);
        sleep(20 * SECOND).await;
        assert!(is_rejected(&first.lock("too late").once_per(SECOND).acquire().await));
        Ok::<_, LockError>(())
    });
    during_shutdown(&first, job).await.expect("it succeeds");
    assert!(repeated_job(&successor, "inner").acquire().await.is_err_and(|error| error.is_done()));
}

#[tokio::test(start_paused = true)]
async fn any_enclosing_body_that_nobody_repeats_admits_all_jobs() {
    let repeated = |locker: &Locker| locker.lock("job").min_hold(SECOND).rerun_failed(true);
    let (first, _) = locker();
    let finishing = repeated(&first).run_fallible_to_completion(|_| admitted_jobs(first.clone()));
    assert_eq!(during_shutdown(&first, finishing).await, Ok([true; 4]));
    let (second, _) = locker();
    let inner = repeated(&second).run_fallible(|_| admitted_jobs(second.clone()));
    let outer = second.lock("outer").min_hold(SECOND).run(async |_| inner.await.expect("it is free"));
    assert_eq!(during_shutdown(&second, outer).await, Ok([true; 4]));
}

#[tokio::test(start_paused = true)]
async fn a_run_that_is_cut_is_reported_once_if_its_window_stays_used() {
    for (is_under_leader, rerun_failed, work, warnings) in
        [(true, false, 600, 1), (false, false, 600, 1), (true, true, 600, 0), (false, false, 5, 0)]
    {
        let log = Log::default();
        let _subscriber = tracing::subscriber::set_default(log.clone());
        let (locker, _) = locker();

        let job = async || {
            let job = locker.lock("job").once_per(3_600 * SECOND).rerun_failed(rerun_failed);
            drop(
                job.run_fallible(async |_| {
                    sleep(work * SECOND).await;
                    Ok::<_, ()>(())
                })
                .await,
            );
        };

        let call = async {
            if is_under_leader {
                locker.lock("leader").lead(async |_| job().await).await?;
            } else {
                job().await;
            }
            Ok(())
        };

        during_shutdown(&locker, call).await;
        assert_eq!(log.text().matches("lockattr reopen").count(), warnings, "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_run_is_also_reported_if_a_guard_or_a_unit_has_its_window() {
    let log = Log::default();
    let _subscriber = tracing::subscriber::set_default(log.clone());
    let (locker, _) = locker();
    let job = |key| locker.lock(key).once_per(3_600 * SECOND);
    let leader = locker.lock("leader").lead(async |_| {
        let _guard = job("guard").acquire().await?;
        let work = async {
            job("unit").in_unit().await?;
            std::future::pending::<Result<(), LockError>>().await
        };
        crate::unit(work).await
    });
    assert!(during_shutdown(&locker, leader).await.is_none());
    assert_eq!(log.text().matches("lockattr reopen").count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_is_not_a_job() {
    async fn flush(locker: &Locker) -> Result<(), LockError> {
        sleep(SECOND).await;
        for request in [locker.lock("api").permits(5), locker.lock_many(["a", "b"]).read(true)] {
            for _ in 0..8 {
                request.clone().min_hold(SECOND).wait(5 * SECOND).run(async |_| ()).await?;
            }
        }
        Ok(())
    }
    let (first, _) = locker();
    let leader = first.lock("leader").lead(async |leader| {
        leader.shutdown_signal().await;
        flush(&first).await
    });
    assert!(matches!(during_shutdown(&first, leader).await, Some(Ok(()))));

    let [second, successor] = two_lockers();
    let job = repeated_job(&second, "inner").run_fallible(|_| flush(&second));
    during_shutdown(&second, job).await.expect("all calls are admitted");
    assert!(repeated_job(&successor, "inner").acquire().await.is_err_and(|error| error.is_done()));
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_does_not_admit_a_job_that_is_left_to_the_rerun() {
    let [first, successor] = two_lockers();
    let job = repeated_job(&first, "inner").run_fallible(async |_| {
        sleep(SECOND).await;
        first.lock("api").permits(5).min_hold(SECOND).run(|_| admitted_jobs(first.clone())).await
    });
    assert_eq!(during_shutdown(&first, job).await.ok(), Some(Ok([false, false, true, true])));
    assert!(repeated_job(&successor, "inner").acquire().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn any_body_nests_calls_for_the_whole_grace_period() {
    for grace in [4, 10, 60] {
        for is_step_busy in [false, true] {
            let (locker, _) = locker();
            let blocker =
                locker.lock(if is_step_busy { "step" } else { "other" }).acquire().await.expect("it is free");
            let started = Instant::now();
            let endless = async {
                let steps = locker.lock("loop").run(async |_| {
                    let step =
                        || locker.lock("step").wait(Wait::Forever).run(async |_| sleep(SECOND / 10).await);
                    while step().await.is_ok() {}
                });
                steps.await.expect("it is free");
                drop(blocker);
                started.elapsed().as_secs()
            };
            let (took, _) = tokio::join!(biased; endless, locker.shutdown(grace * SECOND));
            assert_eq!(took, u64::from(grace), "{is_step_busy}");
        }
    }
}

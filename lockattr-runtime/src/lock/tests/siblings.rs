//! Concurrent calls that reenter one lock take turns.

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::log::Log;
use super::*;
use crate::LockBuilder;
use crate::error::Locked;

/// Runs `children` under the lock of `outer`, and returns how many seconds that took.
async fn seconds_for(outer: LockBuilder, children: impl AsyncFnOnce(crate::Held)) -> u64 {
    let started = Instant::now();
    Box::pin(outer.run(children)).await.expect("it is free");
    started.elapsed().as_secs()
}

/// Takes one second.
async fn child(request: &LockBuilder) {
    let call = request.clone().reentrant(true).wait(3_600 * SECOND).run(async |_| sleep(SECOND).await);
    Box::pin(call).await.expect("it reenters");
}

async fn side_by_side(count: usize, request: &LockBuilder) {
    join_all((0..count).map(|_| child(request))).await;
}

#[tokio::test(start_paused = true)]
async fn siblings_run_one_after_another() {
    let (locker, _) = locker();
    for request in [locker.lock("k"), locker.lock("pool").permits(3), locker.lock_many(["a", "b"])] {
        assert_eq!(seconds_for(request.clone(), async |_| side_by_side(500, &request).await).await, 500);
    }
    for keys in [["k", "z"], ["a", "k"]] {
        let with_new_key = locker.lock_many(keys);
        assert_eq!(seconds_for(locker.lock("k"), async |_| side_by_side(3, &with_new_key).await).await, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sibling_is_busy_after_its_wait() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, _) = locker();
    // Other tests may have used up the warnings of calls without a template.
    let request = LockBuilder::new(locker, vec![Locked::new("sibling:{id}", "k")]).reentrant(true);
    for wait in [Duration::ZERO, SECOND / 2] {
        let children = async |_| {
            let ((), second) =
                tokio::join!(biased; child(&request), request.clone().wait(wait).run(async |_| ()));
            let error = second.expect_err("the first has its turn");
            assert!(crate::lock::check_skip(&error) && log.text().contains("the work may not be done"));
            assert!(matches!(error, LockError::Busy { waited, .. } if waited == wait), "{error:?}");
            assert!(
                error.to_string().ends_with("increase `wait`, or await such calls one at a time"),
                "{error}"
            );
        };
        seconds_for(request.clone(), children).await;
    }
}

#[tokio::test(start_paused = true)]
async fn siblings_are_found_under_other_locks_and_in_other_tasks() {
    let (locker, _) = locker();
    let (a, b) = (locker.lock("a").reentrant(true), locker.lock("b").reentrant(true));
    for between in [locker.lock("l"), b.clone()] {
        let indirect = async |_| {
            let ((), result) = tokio::join!(child(&a), between.run(async |_| child(&a).await));
            result.expect("it is free");
        };
        assert_eq!(seconds_for(locker.lock_many(["a", "b"]), indirect).await, 2);
    }
    let spawned = async |held: crate::Held| {
        let task = |request| tokio::spawn(held.scope().run(async move { child(&request).await }));
        for task in [task(a.clone()), task(a.clone())] {
            task.await.expect("no panic");
        }
    };
    assert_eq!(seconds_for(a.clone(), spawned).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_call_does_not_wait_for_its_callers() {
    let (locker, _) = locker();
    let a = locker.lock("a").reentrant(true);
    let children = async |outer: crate::Held| {
        let nested = a.clone().run(async |held| {
            side_by_side(2, &a).await;
            for held in [&held, &outer] {
                let a = a.clone();
                tokio::spawn(held.scope().run(async move { child(&a).await })).await?;
            }
            let a = a.clone();
            tokio::spawn(async move { held.scope().run(child(&a)).await }).await
        });
        nested.await.expect("it reenters").expect("no panic");
    };
    assert_eq!(seconds_for(a.clone(), children).await, 5);
}

#[tokio::test(start_paused = true)]
async fn other_keys_readers_and_guards_take_no_turn() {
    let (locker, _) = locker();
    let children = async |_| {
        let (a, b) = (locker.lock("a").reentrant(true), locker.lock("b"));
        let reader = a.clone().read(true);
        let hook = || a.clone().in_unit();
        let hooks = Box::pin(crate::unit(async { tokio::try_join!(hook(), hook(), a.clone().acquire()) }));
        let (.., hooks) = tokio::join!(child(&a), child(&b), side_by_side(3, &reader), hooks);
        drop(hooks.expect("nothing is lost").expect("they reenter"));
    };
    assert_eq!(seconds_for(locker.lock_many(["a", "b"]), children).await, 1);
}

#[tokio::test(start_paused = true)]
async fn the_next_sibling_waits_for_the_work_of_a_dropped_one() {
    let (locker, _) = locker();
    let request = locker.lock("k").reentrant(true);
    let slow = async |_| sleep(20 * SECOND).await;
    let cut_off = async |_| {
        cancel_after(SECOND, request.clone().run(slow)).await;
        request.clone().run(async |_| ()).await.expect("it waits without a `wait`");
    };
    assert_eq!(seconds_for(request.clone(), cut_off).await, 4);
    for inner in [request.clone(), locker.lock("card")] {
        let finishing = async |_| {
            cancel_after(SECOND, request.clone().run(async |_| inner.run_to_completion(slow).await)).await;
            child(&request).await;
        };
        assert_eq!(seconds_for(request.clone(), finishing).await, 21);
    }
}

#[tokio::test(start_paused = true)]
async fn a_nested_permit_is_not_advised_to_reenter() {
    let (locker, _) = locker();
    for (request, is_advised) in [(locker.lock("k"), true), (locker.lock("k").permits(3), false)] {
        let nested = request.clone().run(async |_| request.acquire().await);
        let error = nested.await.expect("it is free").expect_err("it holds the key");
        assert_eq!(error.to_string().contains("`reentrant`"), is_advised, "{error}");
    }
}

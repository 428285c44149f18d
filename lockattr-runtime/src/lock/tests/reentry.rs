//! Reentry: a body acquires a lock that it already holds.

use super::*;
use crate::current;
use crate::store::{Fault, Verb};

#[tokio::test(start_paused = true)]
async fn reentry_sends_no_request_and_keeps_the_token() {
    let (locker, store) = faulty_locker();
    let request = locker.lock_many(["a", "b"]).reentrant(true);
    let ran = request.clone().run(async |held| {
        let acquires = store.faults().calls(Verb::Acquire);
        assert!(acquires > 0);
        for keys in [&["a"][..], &["b", "a"], &["a", "b", "a"]] {
            let inner = locker.lock_many(keys).reentrant(true).run(async |reentered| {
                assert_eq!(reentered.token(), held.token());
                assert_eq!(current().map(|held| held.token()), Some(held.token()));
            });
            inner.await.expect("it is held");
            assert!(held.is_held() && is_key_held(&locker, "a").await);
        }
        assert_eq!((store.faults().calls(Verb::Acquire), store.faults().calls(Verb::Release)), (acquires, 0));
    });
    ran.await.expect("they are free");
    assert!(!is_key_held(&locker, "a").await && !is_key_held(&locker, "b").await);
    assert!(locker.held().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_reentered_lock_is_released_with_its_last_guard() {
    let (locker, _) = locker();
    let request = locker.lock("k").reentrant(true).expires(3 * SECOND);
    let inner = request.clone().run(async |_| request.acquire().await.expect("it is held")).await;
    let inner = inner.expect("it is free");
    tokio::time::sleep(30 * SECOND).await;
    assert!(inner.is_held() && is_key_held(&locker, "k").await);
    assert_eq!(locker.held().len(), 1);
    inner.release().await.expect("it was ours");
    assert!(!is_key_held(&locker, "k").await && locker.held().is_empty());
}

#[tokio::test(start_paused = true)]
async fn dropping_the_inner_guard_keeps_the_lock_held() {
    let (locker, _) = locker();
    let request = locker.lock("k").reentrant(true);
    let outer = request.clone().run(async |held| {
        drop(request.clone().acquire().await.expect("it is held"));
        tokio::time::sleep(SECOND).await;
        assert!(held.is_held() && is_key_held(&locker, "k").await);
    });
    outer.await.expect("it is free");
    wait_until_free(&locker, "k").await;
}

#[tokio::test(start_paused = true)]
async fn a_non_reentrant_nested_call_reports_both_call_sites() {
    let (locker, _) = locker();
    let line = line!() + 1;
    let outer = locker.lock("k").reentrant(true).run(async |_| {
        let error =
            locker.lock("k").wait(Wait::Forever).acquire().await.expect_err("it would wait for itself");
        let text = error.to_string();
        let LockError::WouldDeadlock { place, outer_place, .. } = error else { panic!("{text}") };
        assert!(place.file().ends_with("reentry.rs") && outer_place.line() == line && place.line() > line);
        assert!(text.contains(&place.to_string()) && text.contains(&outer_place.to_string()), "{text}");
    });
    outer.await.expect("it is free");
}

#[tokio::test(start_paused = true)]
async fn partial_reentry_acquires_only_the_missing_keys() {
    let (locker, store) = faulty_locker();
    let outer = locker.lock("b").run(async |held| {
        for keys in [["b", "c"], ["b", "a"]] {
            let both = locker.lock_many(keys).reentrant(true).wait(Wait::Forever);
            let inner = both.run(async |reentered| {
                assert!(keys.iter().all(|key| crate::holds(key)) && is_key_held(&locker, keys[1]).await);
                assert_eq!(reentered.token_of("b"), Some(held.token()));
                assert!(reentered.token() >= held.token() && reentered.remaining() <= held.remaining());

                let mut sorted = keys;
                sorted.sort_unstable();
                assert_eq!(
                    (reentered.keys().collect::<Vec<_>>(), reentered.key()),
                    (sorted.to_vec(), sorted[0])
                );

                let scope = reentered.scope();
                let handed = tokio::spawn(scope.run(locker.lock_many(keys).reentrant(true).acquire()));
                assert_eq!(handed.await.expect("no panic").expect("it has all").token(), reentered.token());
            });
            inner.await.expect("it is free");
            assert!(held.is_held() && !is_key_held(&locker, keys[1]).await);
        }
    });
    outer.await.expect("it is free");

    assert_eq!(store.faults().calls(Verb::Acquire), 3);
    assert!(locker.held().is_empty());
}

#[tokio::test(start_paused = true)]
async fn one_request_can_reenter_several_enclosing_locks() {
    let (locker, store) = faulty_locker();
    let both = || locker.lock_many(["a", "b"]).reentrant(true);
    let outer = locker.lock("b").run(async |b| {
        let inner = locker.lock("a").run(async |a| {
            let guard = both().acquire().await.expect("it has both");
            assert_eq!(
                (guard.held().token_of("a"), guard.held().token_of("b")),
                (Some(a.token()), Some(b.token()))
            );
            guard
        });
        let guard = inner.await.expect("it is free");
        assert!(is_key_held(&locker, "a").await);
        guard.release().await.expect("it is ours");
        assert!(!is_key_held(&locker, "a").await && b.is_held());
    });
    outer.await.expect("it is free");
    assert_eq!(store.faults().calls(Verb::Acquire), 2);
    assert!(locker.held().is_empty());
}

/// Each of the two bodies holds one key and wants the other's as well.
#[tokio::test(start_paused = true)]
async fn two_partial_reentries_do_not_deadlock() {
    let (locker, _) = locker();
    let started = tokio::time::Instant::now();
    let want_both = |mine: &'static str| {
        let locker = locker.clone();
        tokio::spawn(async move {
            let outer = locker.lock(mine).run(async |_| {
                tokio::time::sleep(SECOND).await;
                locker.lock_many(["a", "b"]).reentrant(true).wait(Wait::Forever).acquire().await.map(drop)
            });
            outer.await.expect("it is free")
        })
    };
    let first = want_both("a");
    let last = want_both("b");
    assert!(matches!(last.await.expect("no panic"), Err(LockError::Busy { .. })));
    first.await.expect("no panic").expect("the other has given up");
    assert!(started.elapsed() < 5 * SECOND, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn losing_the_reentered_or_the_new_key_stops_the_body() {
    let (locker, _) = locker();
    for lost in ["a", "b"] {
        let outer = locker.lock("a").on_lost(crate::OnLost::Continue).run(async |_| {
            let both = locker.lock_many(["a", "b"]).reentrant(true).expires(3 * SECOND);
            let inner = both.run(async |held| {
                let token = held.token_of(lost).expect("it has both");
                locker.force_release(lost, token).await.expect("it is held");
                held.lost().await;
                assert!(held.check().is_err_and(|error| error.is_lost()));
                std::future::pending::<()>().await;
            });
            inner.await.expect_err("it is lost").is_lost()
        });
        assert!(tokio::time::timeout(100 * SECOND, outer).await.expect("it is stopped").expect("it goes on"));
        wait_until_settled(&locker, "a", 10).await;
        wait_until_free(&locker, "b").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_spawned_task_can_reenter_only_inside_the_locks_scope() {
    let (locker, _) = locker();
    let request = locker.lock("k").reentrant(true);
    let outer = request.clone().run(async |held| {
        let spawned = tokio::spawn(request.clone().acquire()).await.expect("no panic");
        assert!(spawned.expect_err("a task is not the body").is_busy());
        let handed = tokio::spawn(held.scope().run(request.clone().acquire())).await.expect("no panic");
        let reentered = handed.expect("it was handed the scope");
        assert_eq!(reentered.token(), held.token());
        let same = locker.lock("k").wait(Wait::Forever);
        let rejected = tokio::spawn(held.scope().run(same.acquire())).await.expect("no panic");
        assert!(matches!(rejected, Err(LockError::WouldDeadlock { .. })), "{rejected:?}");
        held.scope()
    });
    let scope = outer.await.expect("it is free");
    // The scope outlives the lock, so a request in it acquires from the store again.
    let reacquired = scope.clone().run(request.clone().acquire()).await.expect("it is free");
    let other = scope.run(locker.lock("k").acquire()).await.expect_err("a guard has no body");
    assert!(matches!(other, LockError::Busy { .. }), "{other}");
    reacquired.release().await.expect("it is ours");
}

#[tokio::test(start_paused = true)]
async fn the_scope_of_a_lost_lock_acquires_from_the_store_again() {
    let (locker, _) = locker();
    let request = locker.lock("k").reentrant(true).expires(3 * SECOND);
    let mut scope = None;
    let lost = request.clone().run(async |held| {
        scope = Some(held.scope());
        locker.force_release("k", held.token()).await.expect("it is held");
        std::future::pending::<()>().await;
    });
    assert!(lost.await.expect_err("it is lost").is_lost());
    drop(scope.expect("the body ran").run(request.acquire()).await.expect("it is free"));
}

#[tokio::test(start_paused = true)]
async fn releasing_reentered_locks_waits_for_one_timeout_even_after_a_loss() {
    let store = FaultStore::new(store());
    let machine = SimMachine::new(1);
    let locker = Locker::simulated(store.clone(), &machine);
    let all =
        async || locker.lock_many(["a", "b", "c"]).reentrant(true).acquire().await.expect("they are held");
    let guard = locker.lock("a").run(async |_| {
        let brief = locker.lock("c").expires(SECOND);
        let inside = locker.lock("b").run(async |_| brief.run(async |_| all().await).await);
        inside.await.expect("it is free").expect("it is free")
    });
    let guard = guard.await.expect("it is free");
    store.faults().always(Verb::Renew, Fault::Hang);
    store.faults().always(Verb::Release, Fault::Hang);
    tokio::time::sleep(3 * SECOND).await;
    let started = machine.now();
    assert!(guard.release().await.expect_err("one is lost").is_lost());
    assert!(machine.now().since(started) < 6 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_loss_stops_every_body_also_in_another_task() {
    let (locker, _) = locker();
    let request = locker.lock("k").reentrant(true).expires(3 * SECOND);
    let inside = Arc::new(AtomicU32::new(0));
    let task = std::sync::Mutex::new(None);

    let outer = request.clone().run(async |held| {
        // A reader takes no turn, and so runs beside the nested call.
        let reentered = request.clone().read(true);
        let counter = Arc::clone(&inside);
        let work = held.scope().run(reentered.run(async move |_| {
            counter.fetch_add(1, Ordering::SeqCst);
            std::future::pending::<()>().await;
        }));
        *task.lock().expect("no panic") = Some(tokio::spawn(work));

        let nested = request.clone().run(async |_| {
            tokio::time::sleep(SECOND).await;
            locker.force_release("k", held.token()).await.expect("it is held");
            std::future::pending::<()>().await;
        });
        nested.await
    });

    let error = outer.await.expect_err("it is lost");
    assert!(error.is_lost(), "{error}");

    let task = task.lock().expect("no panic").take().expect("it was spawned");
    let error = tokio::time::timeout(SECOND, task).await.expect("it is woken").expect("no panic");
    assert!(error.expect_err("it is lost").is_lost());

    assert_eq!(inside.load(Ordering::SeqCst), 1);
    assert!(locker.held().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lost_lock_cannot_be_reentered() {
    let (locker, _) = locker();
    let request = locker.lock("k").reentrant(true).expires(3 * SECOND).on_lost(crate::OnLost::Continue);
    let outer = request.clone().run(async |held| {
        locker.force_release("k", held.token()).await.expect("it is held");
        held.lost().await;
        request.acquire().await.expect_err("it is lost").is_lost()
    });
    assert!(outer.await.expect("it goes on"));
}

#[tokio::test(start_paused = true)]
async fn a_minimum_hold_counts_from_the_grant_whichever_guard_is_the_last() {
    let (locker, _) = locker();
    let outer = locker
        .lock("k")
        .min_hold(30 * SECOND)
        .run(async |_| locker.lock("k").reentrant(true).acquire().await.expect("it is held"));
    let inner = outer.await.expect("it is free");
    tokio::time::sleep(10 * SECOND).await;
    inner.release().await.expect("it was ours");
    tokio::time::sleep(19 * SECOND).await;
    assert!(is_key_held(&locker, "k").await);
    tokio::time::sleep(2 * SECOND).await;
    assert!(!is_key_held(&locker, "k").await);
}

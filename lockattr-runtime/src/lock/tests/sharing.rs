//! Read locks and semaphores.

use std::num::NonZeroU32;

use super::*;
use crate::lease::{Holder, Mode, Owner};
use crate::store::{Fault, FaultStore, Quorum, StoreExt as _, Verb};

#[tokio::test(start_paused = true)]
async fn local_readers_acquire_without_waiting() {
    let (locker, _) = locker();
    let request = locker.lock("k").read(true).wait(Wait::Forever);
    let started = tokio::time::Instant::now();
    let mut guards = Vec::new();
    for _ in 0..20 {
        guards.push(request.clone().acquire().await.expect("readers share it"));
    }
    assert_eq!(started.elapsed(), Duration::ZERO);
    let record = locker.inspect("k").await.expect("the store answers").expect("it is held");
    let RecordState::Shared { mode: Mode::Shared, holders, .. } = record.state else { panic!("{record:?}") };
    assert_eq!(holders.len(), 20);
    let error = locker.lock("k").acquire().await.expect_err("others read it");
    assert!(matches!(&error, LockError::Busy { holder: Some(holder), .. } if holder.label == "k"), "{error}");
    tokio::time::sleep(200 * SECOND).await;
    assert!(guards.iter().all(crate::Guard::is_held));
    drop(guards);
    wait_until_free(&locker, "k").await;
}

#[tokio::test(start_paused = true)]
async fn waiting_readers_all_acquire_promptly_after_the_writer() {
    let (locker, _) = locker();
    let writer = locker.lock("k").acquire().await.expect("it is free");
    let mut readers = tokio::task::JoinSet::new();
    for _ in 0..50 {
        readers.spawn(locker.lock("k").read(true).wait(Wait::Forever).acquire());
    }
    tokio::time::sleep(10 * SECOND).await;
    writer.release().await.expect("it was ours");
    let released = tokio::time::Instant::now();
    let guards = readers.join_all().await;
    assert!(guards.iter().all(Result::is_ok));
    assert!(released.elapsed() < Duration::from_millis(50), "{:?}", released.elapsed());
}

#[tokio::test(start_paused = true)]
async fn readers_do_not_starve_a_writer() {
    let store = store();
    let lockers = [1, 2, 3].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    let [writers, here, there] = lockers;
    for (number, locker) in (0_u32..8).zip([here, there].into_iter().cycle()) {
        tokio::spawn(async move {
            tokio::time::sleep(number * Duration::from_millis(70)).await;
            loop {
                let reading = locker.lock("k").read(true).wait(Wait::Forever);
                reading.run(async |_| tokio::time::sleep(SECOND).await).await.expect("it gets its turn too");
            }
        });
    }
    tokio::time::sleep(10 * SECOND).await;
    for _ in 0..10 {
        let writer = writers.lock("k").wait(5 * SECOND).acquire().await.expect("it gets its turn");
        assert!(matches!(
            writers.inspect("k").await.expect("the store answers").expect("it is held").state,
            RecordState::Held { .. }
        ));
        writer.release().await.expect("it was ours");
        tokio::time::sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn long_readers_do_not_starve_a_multi_key_writer() {
    let store = store();
    let lockers = [1, 2, 3].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    let [writers, here, there] = lockers;
    for (number, locker) in (0_u32..12).zip([here, there].into_iter().cycle()) {
        let key = ["a", "b", "c"][number as usize % 3];
        tokio::spawn(async move {
            tokio::time::sleep(number * Duration::from_millis(700)).await;
            loop {
                // This outlasts the reservation of a writer that stops polling.
                let reading = locker.lock(key).read(true).wait(Wait::Forever);
                reading
                    .run(async |_| tokio::time::sleep(8 * SECOND).await)
                    .await
                    .expect("it gets its turn too");
            }
        });
    }
    tokio::time::sleep(20 * SECOND).await;
    for _ in 0..10 {
        // The writer's keys become free one after the other.
        let writer = writers.lock_many(["a", "b", "c"]).wait(40 * SECOND).acquire().await;
        writer.expect("it gets its turn").release().await.expect("it was ours");
        tokio::time::sleep(10 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_of_several_keys_and_a_reader_of_one_never_wait_for_each_other() {
    let store = store();
    let [readers, writers] = [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    // After this, `b` is a key that was shared, and is free.
    readers.lock("b").read(true).run(async |_| ()).await.expect("it is free");
    let mut writer = None;
    let reading = readers.lock("a").read(true).run(async |_| {
        let both = writers.lock_many(["a", "b"]).wait(Wait::Forever);
        writer = Some(tokio::spawn(both.run(async |_| ())));
        tokio::time::sleep(5 * SECOND).await;
        readers.lock("b").read(true).wait(Wait::Forever).run(async |_| ()).await
    });
    let read = tokio::time::timeout(100 * SECOND, reading).await.expect("nobody keeps it waiting");
    read.expect("it is free").expect("it is free");
    writer.expect("it was asked").await.expect("no panic").expect("it gets its turn");
}

#[tokio::test(start_paused = true)]
async fn a_writer_waits_behind_an_earlier_waiter_for_a_permit() {
    let store = store();
    let [here, there] = [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    let permit = |locker: &Locker| locker.lock("k").permits(2).wait(Wait::Forever).acquire();
    let first = permit(&there).await.expect("it is free");
    let second = permit(&there).await.expect("it is free");

    let waiting = tokio::spawn(permit(&here));
    tokio::time::sleep(SECOND).await;
    let writer = tokio::spawn(here.lock("k").wait(Wait::Forever).acquire());
    tokio::time::sleep(2 * SECOND).await;
    first.release().await.expect("it was ours");
    tokio::time::sleep(2 * SECOND).await;
    assert!(waiting.is_finished() && !writer.is_finished());
    second.release().await.expect("it was ours");
    waiting.await.expect("no panic").expect("it was first").release().await.expect("it was ours");
    writer.await.expect("no panic").expect("it gets its turn").release().await.expect("it was ours");
}

#[tokio::test(start_paused = true)]
async fn upgrading_a_read_lock_fails_with_would_deadlock() {
    let (locker, _) = locker();
    let read = || locker.lock("k").read(true).reentrant(true);
    let body = read().run(async |held| {
        let again = read().acquire().await.expect("it reads already");
        assert_eq!(again.token(), held.token());
        for wants_more in [locker.lock("k").reentrant(true), locker.lock("k").permits(2).reentrant(true)] {
            let error = wants_more.wait(Wait::Forever).acquire().await.expect_err("it would wait for itself");
            assert!(matches!(error, LockError::WouldDeadlock { is_shared: true, .. }), "{error}");
            assert!(error.to_string().contains("a shared lock cannot be upgraded"), "{error}");
        }
        // If a writer queued in between, it and the inner reader would deadlock.
        let twice = locker.lock("k").read(true).acquire().await;
        assert!(matches!(twice, Err(LockError::WouldDeadlock { is_shared: false, .. })), "{twice:?}");
    });
    body.await.expect("it is free");
    let body = locker.lock("k").run(async |held| {
        let reading = read().acquire().await.expect("it has the key alone");
        assert_eq!(reading.token(), held.token());
    });
    body.await.expect("it is free");
}

#[tokio::test(start_paused = true)]
async fn a_reader_beside_permits_fails_immediately() {
    let (locker, _) = locker();
    let _three = locker.lock("k").permits(3).label("crawler").acquire().await.expect("it is free");
    let error = locker.lock("k").read(true).wait(Wait::Forever).acquire().await.expect_err("they differ");
    let text = error.to_string();
    assert!(matches!(error, LockError::InvalidOptions { .. }) && !error.is_busy());
    for expected in ["mode = read", "permits = 3", "crawler"] {
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!(locker.held().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn each_caller_applies_its_own_permit_count_and_warns_once() {
    let log = log::Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (locker, _) = locker();
    let request = |permits| locker.lock("k").permits(permits).min_hold(10 * SECOND);
    request(2).run(async |_| ()).await.unwrap();
    let mut guards = vec![request(2).acquire().await.unwrap()];
    assert!(request(2).acquire().await.unwrap_err().is_busy(), "the minimum hold does not count");
    for _ in 0..2 {
        guards.push(request(4).acquire().await.unwrap());
    }
    assert!(request(4).acquire().await.unwrap_err().is_busy());
    let stored = async || match locker.inspect("k").await.unwrap().unwrap().state {
        RecordState::Shared { mode: Mode::Permits(permits), .. } => permits.get(),
        state => panic!("{state:?}"),
    };
    assert_eq!(stored().await, 2);
    assert_eq!(log.text().matches("permit counts of this key differ").count(), 1, "{}", log.text());
    let started = tokio::time::Instant::now();
    guards.push(request(4).wait(Wait::Forever).acquire().await.unwrap());
    assert_eq!(started.elapsed().as_secs(), 10);
    guards.clear();
    tokio::time::sleep(11 * SECOND).await;
    let _guard = request(4).acquire().await.unwrap();
    assert_eq!(stored().await, 4);
}

#[tokio::test(start_paused = true)]
async fn permits_and_a_minimum_hold_limit_a_rate() {
    let (locker, _) = locker();
    let started = tokio::time::Instant::now();
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..10 {
        calls.spawn(locker.lock("k").permits(2).min_hold(SECOND).wait(Wait::Forever).run(async |_| ()));
    }
    assert!(calls.join_all().await.iter().all(Result::is_ok));
    assert!(started.elapsed() >= 4 * SECOND, "{:?}", started.elapsed());
    assert!(started.elapsed() < 10 * SECOND, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn invalid_sharing_options_are_rejected_without_a_request() {
    let (locker, store) = faulty_locker();
    for wrong in [
        locker.lock("k").permits(0),
        locker.lock("k").permits(2).read(true),
        locker.lock("k").read(true).once_per(SECOND),
    ] {
        let error = wrong.acquire().await.expect_err("it makes no sense");
        assert!(matches!(error, LockError::InvalidOptions { .. }), "{error}");
    }
    assert_eq!(store.faults().calls(Verb::Acquire), 0);
    let nodes = [MemoryStore::new(), MemoryStore::new(), MemoryStore::new()];
    let quorum = Locker::simulated(Quorum::new(nodes).expect("three nodes"), &SimMachine::new(1));
    let error = quorum.lock("k").read(true).acquire().await.expect_err("its nodes do not share");
    assert!(matches!(error, LockError::Unsupported { .. }), "{error}");
}

/// The store names another holder, which has the other permit.
#[tokio::test(start_paused = true)]
async fn a_permit_that_this_process_is_releasing_is_not_busy() {
    let store = FaultStore::new(store());
    let mut elsewhere = Lease::new("k", Owner::random(), 60 * SECOND);
    elsewhere.mode = Mode::Permits(NonZeroU32::new(2).expect("it is two"));
    elsewhere.holder = Arc::new(Holder::new("elsewhere", 1, ""));
    store.acquire_one(&elsewhere).await.expect("it is free");
    let locker = Locker::simulated(store.clone(), &SimMachine::new(1));
    store.faults().once(Verb::Release, Fault::LateRequest(Duration::from_millis(300)));
    drop(locker.lock("k").permits(2).acquire().await.expect("one is left"));
    let _guard = locker.lock("k").permits(2).acquire().await.expect("it comes back");
    assert!(locker.lock("k").permits(2).acquire().await.expect_err("both are held").is_busy());
}

#[tokio::test(start_paused = true)]
async fn only_one_of_many_readers_retries_during_an_outage() {
    let (locker, store) = faulty_locker();
    store.faults().cut_with(Fault::Hang);
    let read = |_| locker.lock("k").read(true).wait(Wait::Forever).run(async |_| ());
    let readers: tokio::task::JoinSet<_> = (0..100).map(read).collect();
    tokio::time::sleep(30 * SECOND).await;
    let requests = store.faults().calls(Verb::Acquire);
    assert!(requests <= 110, "{requests}");
    store.faults().heal();
    assert!(readers.join_all().await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_permit_that_is_freed_while_a_rejection_is_on_its_way_wakes_the_waiter() {
    for is_local in [true, false] {
        let (locker, store) = faulty_locker();
        let holder =
            if is_local { locker.clone() } else { Locker::simulated(store.clone(), &SimMachine::new(2)) };
        let _staying = holder.lock("k").permits(2).await.unwrap();
        let leaving = holder.lock("k").permits(2).await.unwrap();
        let waiter = tokio::spawn(locker.lock("k").permits(2).wait(Wait::Forever).acquire());
        // By now, its polls are far apart.
        tokio::time::sleep(10 * SECOND).await;
        let attempts = store.faults().calls(Verb::Acquire);
        store.faults().once(Verb::Acquire, Fault::LateAnswer(SECOND / 50));
        while store.faults().calls(Verb::Acquire) == attempts {
            tokio::time::sleep(SECOND / 1_000).await;
        }
        tokio::time::sleep(SECOND / 100).await;
        leaving.release().await.unwrap();
        drop(tokio::time::timeout(SECOND / 20, waiter).await.expect("it is woken").unwrap().unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_has_timed_out_blocks_no_reader() {
    for (keys, wait) in [(&["k"][..], SECOND), (&["k"], 10 * SECOND), (&["a", "k"], 4 * SECOND)] {
        let store = store();
        let [readers, writers] = [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
        let read = || readers.lock_many(keys.iter().copied()).read(true).acquire();
        let _first = read().await.expect("it is free");

        let writer = tokio::spawn(writers.lock_many(keys.iter().copied()).wait(wait).acquire());
        tokio::time::sleep(wait.saturating_sub(SECOND / 10)).await;
        assert!(read().await.expect_err("a writer waits").is_busy());
        assert!(writer.await.expect("it does not panic").expect_err("it is read").is_busy());
        tokio::time::sleep(SECOND / 50).await;
        drop(read().await.expect("the barrier has ended with the wait"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_times_out_leaves_the_barrier_of_another() {
    let store = store();
    let [readers, hasty, patient] =
        [1, 2, 3].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    let _first = readers.lock("k").read(true).acquire().await.expect("it is free");
    tokio::spawn(patient.lock("k").wait(6 * SECOND).acquire());
    assert!(hasty.lock("k").wait(SECOND).acquire().await.expect_err("it is read").is_busy());
    for _ in 0..45 {
        assert!(readers.lock("k").read(true).acquire().await.expect_err("a writer still waits").is_busy());
        tokio::time::sleep(SECOND / 10).await;
    }
}

//! Sharers under an outer timeout, which cancels each front of their queue during its attempt.

use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::LockBuilder;
use crate::store::{Fault, FaultStore, Verb};

const LATENCY: Duration = Duration::from_millis(40);
const TIMEOUT: Duration = Duration::from_millis(300);

/// A locker whose acquisitions take `LATENCY`, its store, and a writer in another process that holds `k`.
async fn behind_a_writer() -> (Locker, FaultStore<MemoryStore>, crate::Guard) {
    let store = store();
    let writer = Locker::simulated(store.clone(), &SimMachine::new(1)).lock("k").acquire().await;
    let store = FaultStore::new(store);
    store.faults().always(Verb::Acquire, Fault::LateAnswer(LATENCY));
    (Locker::simulated(store.clone(), &SimMachine::new(2)), store, writer.expect("it is free"))
}

/// Starts `rate` calls in one second. Returns how many calls `served` has counted in that second.
async fn serve_for_a_second(request: &LockBuilder, rate: u32, served: &Arc<AtomicU32>) -> u32 {
    let started = Instant::now();
    for call in 1..=rate {
        let request = request.clone().wait(10 * SECOND);
        let served = Arc::clone(served);
        tokio::spawn(timeout(TIMEOUT, request.run(async move |_| served.fetch_add(1, Ordering::Relaxed))));
        tokio::time::sleep_until(started + SECOND * call / rate).await;
    }
    served.swap(0, Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn sharers_are_served_again_soon_after_a_long_writer() {
    type Request = fn(&Locker) -> LockBuilder;
    let cases: [(Request, u32); 5] = [
        (|locker| locker.lock("k").read(true), 100),
        (|locker| locker.lock("k").read(true), 300),
        (|locker| locker.lock("k").permits(30), 100),
        (|locker| locker.lock_many(["j", "k"]).read(true), 100),
        (|locker| locker.lock_many(["k", "l", "m"]).read(true), 100),
    ];
    for (index, (request, rate)) in cases.into_iter().enumerate() {
        let (locker, _, writer) = behind_a_writer().await;
        let request = request(&locker);
        let served = Arc::default();
        for _ in 0..2 {
            assert_eq!(serve_for_a_second(&request, rate, &served).await, 0);
        }
        drop(writer);
        serve_for_a_second(&request, rate, &served).await;
        let count = serve_for_a_second(&request, rate, &served).await;
        assert!(count >= rate * 9 / 10, "case {index}: {count} of {rate}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_held_key_costs_one_request_per_call_and_a_few_probes() {
    for (is_reader, probes) in [(true, 3..=5), (false, 0..=0)] {
        let (locker, store, _writer) = behind_a_writer().await;
        let request = locker.lock("k").read(is_reader);
        let served = Arc::default();
        serve_for_a_second(&request, 100, &served).await;
        let before = store.faults().calls(Verb::Acquire);
        serve_for_a_second(&request, 100, &served).await;
        let requests = store.faults().calls(Verb::Acquire) - before;
        assert!(probes.contains(&requests.saturating_sub(100)), "{requests}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_probe_does_not_pass_a_queued_writer() {
    let (locker, _, writer) = behind_a_writer().await;
    let reader = || locker.lock("k").read(true).wait(10 * SECOND).acquire();
    let first = tokio::spawn(reader());
    sleep(2 * LATENCY).await;
    let second = tokio::spawn(reader());
    let third = tokio::spawn(reader());
    let local_writer = tokio::spawn(locker.lock("k").wait(10 * SECOND).acquire());
    let last = tokio::spawn(reader());
    sleep(LATENCY / 4).await;
    first.abort();
    sleep(LATENCY / 4).await;
    drop(writer);
    second.abort();
    drop(third.await.expect("no panic").expect("the key is free"));
    let _guard = local_writer.await.expect("no panic").expect("it is next");
    assert!(!last.is_finished());
}

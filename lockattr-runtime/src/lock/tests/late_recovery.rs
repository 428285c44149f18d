//! A store that recovers shortly before a deadline is tried again in time.

use tokio::time::sleep;

use super::*;
use crate::Guard;
use crate::store::{Fault, Verb};

fn seeded_locker(seed: u64) -> (Locker, FaultStore<MemoryStore>) {
    let store = FaultStore::new(store());
    (Locker::simulated(store.clone(), &SimMachine::new(seed)), store)
}

/// Rejects renewals until a second before the guards' deadline, and counts the locks that are lost.
async fn count_losses(store: &FaultStore<MemoryStore>, guards: &[Guard]) -> usize {
    store.faults().always(Verb::Renew, Fault::Refuse);
    sleep(guards[0].held().remaining().saturating_sub(SECOND)).await;
    store.faults().heal();
    sleep(5 * SECOND).await;

    guards.iter().filter(|guard| !guard.is_held()).count()
}

#[tokio::test(start_paused = true)]
async fn one_lock_of_any_kind_survives() {
    for (seed, kind) in (0..50).zip((0..5).cycle()) {
        let (locker, store) = seeded_locker(seed);
        let guard = kinds(&locker)[kind].clone().acquire().await.expect("it is free");
        assert_eq!(count_losses(&store, &[guard]).await, 0, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_success_is_recorded_before_its_lease_expires() {
    for seed in 0..20 {
        let (locker, store) = seeded_locker(seed);
        let job = locker.lock("k").once_per(86_400 * SECOND).rerun_failed(true).expires(60 * SECOND);
        let guard = job.clone().acquire().await.expect("it is free");
        guard.mark_success();

        store.faults().always(Verb::Release, Fault::Refuse);
        drop(guard);
        sleep(59 * SECOND).await;
        store.faults().heal();
        sleep(SECOND).await;

        assert!(job.acquire().await.expect_err("the job has run").is_done(), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_an_attempt() {
    for seed in 0..20 {
        let (locker, store) = seeded_locker(seed);
        store.faults().always(Verb::Acquire, Fault::Refuse);
        let call = tokio::spawn(locker.lock("k").wait(30 * SECOND).acquire());
        sleep(Duration::from_millis(29_990)).await;
        store.faults().heal();

        assert!(call.await.expect("no panic").is_ok(), "seed {seed}");
    }
}

#[cfg(feature = "_searches")]
mod simulation {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ten_thousand_locks_survive() {
        let (locker, store) = seeded_locker(1);
        let mut guards = Vec::new();
        for key in 0..10_000 {
            guards.push(locker.lock(key.to_string()).acquire().await.expect("it is free"));
        }

        assert_eq!(count_losses(&store, &guards).await, 0);
        // The usual backoff alone makes about 18 attempts.
        assert!(store.faults().calls(Verb::Renew) < 25 * guards.len());
    }
}

//! Lockers on top of a quorum.

use super::*;
use crate::lease::Holder;
use crate::{LockError, Locker};

fn locker(fixture: &Five) -> Locker {
    Locker::simulated(fixture.quorum(), &fixture.machine)
}

#[tokio::test(start_paused = true)]
async fn a_lock_outlives_its_leases_and_a_minority() {
    let fixture = Five::new();
    let (locker, other) = (locker(&fixture), locker(&fixture));
    let guard = locker.lock("k").expires(Duration::from_secs(3)).acquire().await.unwrap();
    fixture.all_go(&[2], Fault::Refuse);
    fixture.all_go(&[4], Fault::Hang);
    for _ in 0..30 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(guard.is_held());
        assert!(other.lock("k").try_acquire().await.unwrap().is_none());
    }
    guard.release().await.unwrap();
    assert!(other.lock("k").try_acquire().await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_the_store_has_failed_and_nobody_is_busy() {
    for fault in [Fault::Refuse, Fault::LoseRequest, Fault::Hang] {
        let fixture = Five::new();
        let holder = locker(&fixture).lock("held").acquire().await.unwrap();
        fixture.all_go(&[0, 1, 2], fault);
        for key in ["k", "held"] {
            for wait in [Duration::ZERO, Duration::from_secs(5)] {
                let error =
                    locker(&fixture).lock(key).wait(wait).acquire().await.expect_err("two are too few");
                assert!(matches!(error, LockError::Store { .. }) && !error.is_busy(), "{fault:?}: {error}");
            }
        }
        fixture.heal();
        holder.release().await.unwrap();
        tokio::time::sleep(LONG).await;
        assert!(locker(&fixture).lock("k").try_acquire().await.unwrap().is_some());
    }
}

/// Redis rejects a lock delay that is longer than its retention. Only reconfiguration can change that.
#[cfg(feature = "redis")]
#[tokio::test]
async fn a_majority_that_refuses_for_good_ends_the_wait() {
    use crate::store::RedisStore;
    let client = redis::Client::open("redis+unix:///no/such/socket").unwrap();
    for refusing in [2, 3] {
        let nodes = (0..3).fold(QuorumOptions::new(), |nodes, node| {
            if node < refusing {
                nodes.store(RedisStore::new(&client))
            } else {
                nodes.store(MemoryStore::new())
            }
        });
        let locker = Locker::new(nodes.open().unwrap()).lock_delay(Duration::from_secs(30 * 24 * 3600));
        let waiting = locker.lock("k").wait(crate::Wait::Forever).acquire();
        let result = tokio::time::timeout(Duration::from_secs(10), waiting).await.expect("it waits for ever");
        assert!(matches!(result, Err(LockError::Store { .. })), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_draws_a_new_owner_each_time_its_vote_was_split() {
    let fixture = Five::new();
    // Another contender died while it held three of the nodes, and its leases last longer than a dozen
    // attempts.
    let mut orphan = Lease { ttl: Duration::from_secs(8), ..lease("k") };
    orphan.holder = Arc::new(Holder::new("elsewhere", 1, "crashed"));
    for node in &fixture.nodes[1..4] {
        take(node.inner(), &orphan).await;
    }
    let guard = locker(&fixture).lock("k").wait(Duration::from_secs(20)).acquire().await.unwrap();
    assert!(guard.is_held());
    assert!(fixture.nodes[0].faults().calls(Verb::Acquire) > 6);
    assert_eq!(fixture.holding("k").await, [0, 1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_comes_late_does_not_end_what_the_next_attempt_got() {
    let fixture = Five::new();
    for node in &fixture.nodes[..3] {
        node.faults().once(Verb::Acquire, Fault::LateRequest(LATE));
    }
    let guard = locker(&fixture).lock("k").acquire().await.unwrap();
    tokio::time::sleep(LATE * 3).await;
    assert!(guard.is_held());
    assert_eq!(fixture.holding("k").await, [0, 1, 2, 3, 4]);
    guard.release().await.unwrap();
    assert_eq!(fixture.holding("k").await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_guard_of_a_majority_that_forgot_is_lost() {
    let fixture = Five::new();
    let guard = locker(&fixture).lock("k").expires(Duration::from_secs(3)).acquire().await.unwrap();
    for node in &fixture.nodes[..3] {
        node.inner().forget_all();
    }
    tokio::time::timeout(Duration::from_secs(3), guard.lost()).await.expect("a renewal tells it");
    assert!(matches!(guard.check(), Err(LockError::Lost { .. })));
}

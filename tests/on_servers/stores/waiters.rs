//! A process has one subscription on a server that notifies it, however many of its tasks wait. The subscription ends
//! with the locker.

use std::time::{Duration, Instant};

use lockattr::{Locker, Wait};

const KEYS: usize = 20;
const WAITERS: usize = 3_000;
/// Also how long the locker keeps trying to release what a cancelled request may have acquired.
const EXPIRES: Duration = Duration::from_secs(3);
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Many tasks wait for a few keys. A third acquire them, a third time out, and a third are cancelled.
async fn run_mixed_waiters(locker: &Locker) {
    let key = |n: usize| format!("k{}", n % KEYS);
    let mut held = Vec::new();
    for n in 0..KEYS {
        held.push(locker.lock(key(n)).expires(EXPIRES).wait(STEP_TIMEOUT).acquire().await.unwrap());
    }
    let start = |n: usize| {
        let wait = if n.is_multiple_of(3) { Wait::AtMost(Duration::from_millis(50)) } else { Wait::Forever };
        let waiting = locker.lock(key(n)).expires(EXPIRES).wait(wait).acquire();
        tokio::spawn(async move { waiting.await?.release().await })
    };
    let mut waiters: Vec<_> = (0..WAITERS).map(start).collect();
    (&mut waiters[0]).await.unwrap().unwrap_err();
    for n in (1..WAITERS).step_by(3) {
        waiters[n].abort();
    }
    held.clear();
    let mut released = 0;
    for waiter in waiters.split_off(1) {
        // The other waiters timed out, or were cancelled.
        released += usize::from(matches!(waiter.await, Ok(Ok(()))));
    }
    assert!(released >= WAITERS / 3, "{released}");
}

/// Waits until `count` returns `wanted`.
async fn wait_for_count(what: &str, wanted: i64, mut count: impl AsyncFnMut() -> i64) {
    let started = Instant::now();
    loop {
        let now = count().await;
        if now == wanted {
            return;
        }
        assert!(started.elapsed() < STEP_TIMEOUT, "{now} {what}, not {wanted}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn redis_uses_one_subscription_until_the_locker_is_dropped() {
    let server = super::redis::server::Server::start(&[]);
    let locker = Locker::new(server.store().await);
    let subscribed = async || {
        let (_, count): (String, i64) = server.query(&["PUBSUB", "NUMSUB", "lockattr:freed:0"]);
        count
    };
    let connected = async || {
        let clients: String = server.query(&["CLIENT", "LIST"]);
        // Do not count the connection that sends this command.
        i64::try_from(clients.lines().count()).unwrap() - 1
    };
    run_mixed_waiters(&locker).await;
    wait_for_count("subscriptions", 1, subscribed).await;
    wait_for_count("connections", 1, connected).await;
    drop(locker);
    wait_for_count("subscriptions", 0, subscribed).await;
    wait_for_count("connections", 0, connected).await;
}

#[tokio::test]
async fn postgres_uses_one_listener_until_the_locker_is_dropped() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    let locker = Locker::new(server.notifying_store().await);
    run_mixed_waiters(&locker).await;
    wait_for_count("listeners", 1, async || server.count_listeners().await).await;
    drop(locker);
    wait_for_count("listeners", 0, async || server.count_listeners().await).await;
}

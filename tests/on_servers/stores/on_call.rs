//! What the person on call can see and do on each store: list keys, count waiters, and end one of several holders.

use std::time::Duration;

use lockattr::lease::{Forced, RecordState};
use lockattr::store::custom::{AdminAction, Administered, Store};
use lockattr::store::{MemoryStore, StoreError};
use lockattr::{LockError, Locker};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

async fn assert_waiters_are_listed<S: Store>(connect: &impl AsyncFn() -> S, names_waiters: bool) {
    let locker = async || Locker::new(connect().await).prefix("app:").unwrap();
    let admin = locker().await;

    let mut guards = Vec::new();
    let mut calls = JoinSet::new();
    for (key, waiters) in [("calm", 0), ("a warm", 1), ("hot", 3)] {
        guards.push(admin.lock(key).acquire().await.unwrap());
        for _ in 0..waiters {
            calls.spawn(locker().await.lock(key).label("a\tb 1 2").wait(MINUTE * 2).run(async |_| ()));
        }
    }

    let wait_for = async |expected: &[(&str, usize)]| {
        let listed = async {
            loop {
                let listed = admin.list_waiting("").await.unwrap();
                let counts =
                    listed.iter().map(|record| (&*record.key, record.waiters.as_ref().unwrap().count));
                if counts.eq(expected.iter().copied()) {
                    return listed;
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(MINUTE, listed).await.unwrap_or_else(|_| panic!("never {expected:?}"))
    };

    let hot = wait_for(&[("hot", 3), ("a warm", 1)]).await.remove(0).waiters.unwrap();
    let labels: Vec<_> = hot.processes.iter().map(|waiter| &waiter.label).collect();
    assert_eq!(labels, ["a b 1 2"; 3][..3 * usize::from(names_waiters)].iter().collect::<Vec<_>>());

    let calm = admin.inspect("calm").await.unwrap().unwrap();
    assert_eq!(admin.waiters(&calm).await.unwrap().unwrap().count, 0);
    assert!(admin.list_waiting("calm").await.unwrap().is_empty());

    guards.clear();
    calls.join_all().await.into_iter().for_each(Result::unwrap);
    wait_for(&[]).await;
}

async fn assert_one_holder_ends(store: impl Store) {
    let locker = Locker::new(store).prefix("app:").unwrap();
    for request in [locker.lock("permits").permits(3), locker.lock("readers").read(true)] {
        let mut guards = Vec::new();
        for _ in 0..3 {
            guards.push(request.clone().acquire().await.unwrap());
        }

        let key = guards[0].key().to_owned();
        let shares = async || locker.inspect(&key).await.unwrap().unwrap().shares;
        let before = shares().await;
        assert!(before.iter().map(|share| share.token).eq(guards.iter().map(lockattr::Guard::token)));
        assert!(before[0].age >= before[2].age, "{before:?}");

        let hung = guards.remove(1);
        for expected in [Forced::Released, Forced::StaleToken] {
            assert_eq!(locker.force_release_holder(&key, hung.token()).await.unwrap(), expected);
        }
        guards.push(request.acquire().await.unwrap());
        assert!(hung.release().await.unwrap_err().is_lost());

        let last = guards.pop().unwrap();
        for guard in guards {
            guard.release().await.unwrap();
        }
        assert_eq!(locker.force_release_holder(&key, last.token()).await.unwrap(), Forced::Released);
        assert_eq!(locker.inspect(&key).await.unwrap().unwrap().state, RecordState::Free);

        let writer = locker.lock(&key).acquire().await.unwrap();
        assert_eq!(locker.force_release_holder(&key, last.token()).await.unwrap(), Forced::StaleToken);
        assert_eq!(locker.force_release_holder(&key, writer.token()).await.unwrap(), Forced::Released);
    }
}

async fn assert_largest_limits_work(store: impl Store) {
    // Redis rejects a delay that exceeds its retention.
    let accepts_delay = store.info().name != "redis";
    // A delay also extends the retention.
    assert_eq!(store.collect(Duration::MAX, 10).await.unwrap(), 0);
    let locker = Locker::new(store).prefix("limits:").unwrap();

    let _held = locker.lock("held").acquire().await.unwrap();
    assert_eq!(locker.list("", None, usize::MAX).await.unwrap().len(), 1);
    assert_eq!(locker.list_with_recent_runs("", None, usize::MAX, Duration::MAX).await.unwrap().len(), 1);

    let delayed = locker.clone().lock_delay(Duration::MAX);
    for request in [delayed.lock_many(["j", "k"]), delayed.lock("k").read(true), delayed.lock("k").permits(2)]
    {
        assert_eq!(request.expires(MINUTE * 10).acquire().await.is_ok(), accepts_delay);
        // The dropped guard is released in the background.
        locker.lock("k").wait(MINUTE).run(async |_| ()).await.unwrap();
    }
}

async fn check<S: Store>(connect: impl AsyncFn() -> S, names_waiters: bool) {
    assert_waiters_are_listed(&connect, names_waiters).await;
    assert_one_holder_ends(connect().await).await;
    Box::pin(assert_largest_limits_work(connect().await)).await;
}

#[tokio::test]
async fn memory() {
    let store = MemoryStore::new();
    check(async || store.clone(), true).await;
}

#[tokio::test]
async fn sqlite() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    check(async || lockattr::store::SqliteStore::open(&path).await.unwrap(), false).await;
}

#[tokio::test]
async fn redis() {
    let server = super::redis::server::Server::start(&[]);
    check(async || server.store().await, true).await;

    // A waiter for a permit has no place in the queue.
    let locker = Locker::new(server.store().await);
    let _guard = locker.lock("k").permits(1).acquire().await.unwrap();
    tokio::spawn(Locker::new(server.store().await).lock("k").permits(1).wait(MINUTE).acquire());
    let waiters = super::common::eventually(async || {
        locker.list_waiting("").await.unwrap().pop().ok_or_else(|| StoreError::refused("none"))
    });
    assert!(waiters.await.waiters.is_some_and(|waiters| waiters.count == 1 && waiters.is_lower_bound));
}

#[tokio::test]
async fn postgres() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    check(async || server.store().await, false).await;
}

#[tokio::test]
async fn mysql() {
    let server = super::mysql::server::Server::start(&[]);
    check(async || server.store().await, false).await;
}

#[tokio::test]
async fn mongodb() {
    let server = super::mongodb::server::Server::start();
    check(async || server.store().await, false).await;
}

#[tokio::test]
async fn etcd() {
    use crate::servers::{Server, etcd::Etcd};

    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    check(async || lockattr::store::EtcdStore::connect(&server.url()).await.unwrap(), false).await;
}

/// A store with only what every store must have.
struct MinimalStore(MemoryStore);

impl Store for MinimalStore {
    lockattr::forward_store!(0: info supports acquire renew release inspect list collect audit);

    async fn administer(&self, key: &str, action: AdminAction) -> Result<Option<Administered>, StoreError> {
        let AdminAction::ForceRelease(_) = action else { return Ok(None) };
        self.0.administer(key, action).await
    }
}

#[tokio::test]
async fn a_store_without_the_methods_says_so_and_ends_nobody() {
    let locker = Locker::new(MinimalStore(MemoryStore::new()));
    let guard = locker.lock("k").permits(2).acquire().await.unwrap();
    let error = locker.force_release_holder("k", guard.token()).await.unwrap_err();
    assert!(matches!(error, LockError::Unsupported { .. }), "{error}");
    let error = locker.list_waiting("").await.unwrap_err();
    assert!(matches!(error, LockError::Unsupported { .. }) && !error.to_string().contains("``"), "{error}");
    assert_eq!(locker.waiters(&locker.inspect("k").await.unwrap().unwrap()).await.unwrap(), None);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn listing_the_waiters_scans_redis_once() {
    use crate::servers::{Server, redis::Redis};

    let server = Server::start(Redis::with(&[])).unwrap();
    let locker = Locker::connect(&server.url()).await.unwrap();
    for first in (0..3500).step_by(50) {
        locker.lock_many((first..first + 50).map(|key| key.to_string())).run(async |_| ()).await.unwrap();
    }
    let scans = || {
        let stats = Redis::send(server.endpoint.address(), &["INFO", "commandstats"]).unwrap();
        let calls = stats.split_once("cmdstat_scan:calls=").and_then(|(_, rest)| rest.split_once(','));
        calls.map_or(0, |(calls, _)| calls.parse::<u32>().unwrap())
    };
    let start = scans();
    assert!(locker.list("", None, 10).await.unwrap().is_empty());
    let one_pass = scans() - start;
    assert!(locker.list_waiting("").await.unwrap().is_empty());
    assert!(one_pass > 1 && scans() - start < 3 * one_pass, "{one_pass}, {}", scans() - start);
}

/// A record's own clock misses the time before another process's first read.
#[tokio::test]
async fn a_permit_keeps_its_age_when_other_processes_write() {
    use crate::servers::{Server, etcd::Etcd};

    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let connect = async || Locker::connect(&server.url()).await.unwrap();
    let _hung = connect().await.lock("k").permits(2).acquire().await.unwrap();
    for _ in 0..3 {
        sleep(Duration::from_millis(500)).await;
        connect().await.lock("k").permits(2).run(async |_| ()).await.unwrap();
    }
    let admin = connect().await;
    for record in [admin.inspect("k").await.unwrap(), admin.list("", None, 1).await.unwrap().pop()] {
        let age = record.unwrap().shares[0].age;
        assert!((Duration::from_millis(1500)..MINUTE).contains(&age), "{age:?}");
    }
}

#[tokio::test]
async fn a_finished_job_stays_done_after_two_tasks_have_waited_for_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}/locks.db", directory.path().display());
    let web = Locker::connect(&url).await.unwrap();
    let job =
        Locker::connect(&url).await.unwrap().lock("k").once_per(MINUTE * 60 * 24 * 365).stop_if_done(true);
    let running = job.clone().acquire().await.unwrap();
    let request = || web.lock("k").wait(MINUTE).run(async |_| ());
    let finish = async {
        sleep(Duration::from_millis(300)).await;
        running.release().await
    };
    tokio::try_join!(request(), request(), finish).unwrap();
    let error = job.acquire().await.unwrap_err();
    assert!(error.is_done(), "{error}");
}

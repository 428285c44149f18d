//! How long Redis keeps each kind of record.

use std::time::Duration;

use lockattr::{LockBuilder, LockError, Locker, distributed_lock};
use tokio::task::JoinSet;

use super::server::Server;

const HOUR: Duration = Duration::from_secs(3600);
const REPORT: &str = "constant";

/// Asserts that the record of `key` has a TTL of `hours`, plus at most one lease.
#[track_caller]
fn assert_kept_for(server: &Server, key: &str, hours: i64) {
    let left: i64 = server.query(&["TTL", &format!("lockattr:{key}")]);
    assert!((-60..=61).contains(&(left - hours * 3600)), "{key}: {left} s");
}

async fn run(request: LockBuilder) {
    request.run(async |_| ()).await.unwrap();
}

#[tokio::test]
async fn a_release_shortens_the_ttl_and_a_grant_restores_it() {
    let server = Server::start(&[]);
    let locker = Locker::new(server.store().await);
    let kinds: [fn(&Locker, String) -> LockBuilder; 5] = [
        |locker, key| locker.lock(key),
        |locker, key| locker.lock(key).wait(HOUR),
        |locker, key| locker.lock(key).read(true),
        |locker, key| locker.lock(key).permits(2),
        |locker, key| locker.lock_many([format!("{key}:other"), key]),
    ];
    // Concurrent requests are batched.
    for (kind, count) in kinds.into_iter().flat_map(|kind| [(kind, 1), (kind, 50), (kind, 50)]) {
        let keys = || (0..count).map(|n| format!("k{n}"));
        let guards = keys().map(|key| kind(&locker, key).acquire()).collect::<JoinSet<_>>().join_all().await;
        keys().for_each(|key| assert_kept_for(&server, &key, 168));
        guards.into_iter().map(|guard| guard.unwrap().release()).collect::<JoinSet<_>>().join_all().await;
        keys().for_each(|key| assert_kept_for(&server, &key, 1));
    }
    let ticket = locker.lock("ticket").acquire().await.unwrap().detach().await.unwrap();
    locker.release(&ticket).await.unwrap();
    assert_kept_for(&server, "ticket", 1);
}

#[tokio::test]
async fn jobs_and_fixed_keys_keep_the_week() {
    #[distributed_lock(keys = ["fixed", "order:{id}", REPORT], locker = locker)]
    async fn mixed(locker: &Locker, id: u32) -> Result<(), LockError> {
        Ok(())
    }
    for policy in ["noeviction", "volatile-lru"] {
        let server = Server::start(&["--maxmemory-policy", policy]);
        let locker = Locker::new(server.store().await);
        mixed(&locker, 7).await.unwrap();
        for (key, hours) in [("fixed", 168), (REPORT, 168), ("order:7", 1)] {
            assert_kept_for(&server, key, hours);
        }
        let jobs = || (0..20).map(|n| format!("job:{n}"));
        for key in jobs() {
            run(locker.lock(key).once_per(Duration::from_millis(1))).await;
        }
        for read in [true, false] {
            jobs().map(|key| run(locker.lock(key).read(read))).collect::<JoinSet<_>>().join_all().await;
            jobs().for_each(|key| assert_kept_for(&server, &key, 168));
        }
    }
}

#[tokio::test]
async fn a_configured_retention_applies_to_plain_locks() {
    let server = Server::start(&[]);
    for hours in [3, 168] {
        run(Locker::connect(&format!("{}&retention={hours}", server.url())).await.unwrap().lock("k")).await;
        assert_kept_for(&server, "k", hours);
    }
    run(Locker::new(server.store().await).retention(48 * HOUR).unwrap().lock("k")).await;
    assert_kept_for(&server, "k", 168);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn only_a_store_with_jobs_sweeps_and_only_their_prefix() {
    use lockattr::store::RedisStore;
    use lockattr::store::custom::Store as _;

    use crate::servers::{self, clock::Clocked, redis::Redis};

    for (policy, left_without_ttl) in [("volatile-lru", 2), ("noeviction", 0)] {
        let directory = tempfile::tempdir().unwrap();
        let (program, mut clock) =
            Clocked::new(Redis::with(&["--maxmemory-policy", policy]), directory.path()).unwrap();
        let server = servers::Server::start(program).unwrap();
        let has_scanned = || {
            Redis::send(server.endpoint.address(), &["INFO", "commandstats"])
                .unwrap()
                .contains("cmdstat_scan")
        };
        // One locker in a hundred collects at its first grant, which would be a sweep if that were a job's.
        let connect = async || {
            let locker = Locker::connect(&server.url()).await.unwrap();
            run(locker.lock("plain")).await;
            locker
        };
        let earlier = connect().await;
        run(earlier.lock("event").min_hold(24 * HOUR)).await;
        run(earlier.lock("daily").once_per(24 * HOUR)).await;
        run(earlier.prefix("other:").unwrap().lock("event").min_hold(24 * HOUR)).await;
        clock.forward(9 * 24 * HOUR).unwrap();

        run(connect().await.lock("yesterday").min_hold(HOUR)).await;
        clock.forward(24 * HOUR).unwrap();

        // One service's short retention must not remove the records of others.
        let store = RedisStore::connect(&format!("{}&retention=1", server.url())).await.unwrap();
        let locker = Locker::new(store.clone());
        let _held = locker.lock("held").acquire().await.unwrap();
        assert_eq!((store.collect(168 * HOUR, 9).await.unwrap(), has_scanned()), (0, false));
        run(locker.lock("recent").min_hold(HOUR)).await;
        assert_eq!(store.collect(168 * HOUR, 9).await.unwrap(), left_without_ttl);
        assert_eq!(has_scanned(), left_without_ttl > 0);
        assert_eq!(locker.list("", None, 9).await.unwrap().len(), 2);
    }
}

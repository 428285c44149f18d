//! A replica that must acknowledge each lock (`replicas=1`), and is temporarily down.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::lease::Mode;
use lockattr::store::RedisStore;
use lockattr::store::custom::{Acquired, Lease, Released};
use lockattr_runtime::store::StoreExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::server;
use crate::servers::redis::Redis;
use crate::servers::{Server, proxy};
use crate::stores::common::{TTL, error_cause, eventually};
use crate::support::WarningCounter;

const MISSING_REPLICA_MESSAGE: &str = "0 of the 1 replicas";

/// A primary and its replica, and a store that waits for both.
async fn servers() -> (Server, Server, RedisStore) {
    let primary = Server::start(Redis::default()).unwrap();
    let replica = Server::start(Redis::replica_of(primary.endpoint.port)).unwrap();
    let store = RedisStore::connect(&format!("{}&replicas=1", primary.url())).await.unwrap();
    (primary, replica, store)
}

fn lease(key: &str, mode: Mode) -> Lease {
    let mut lease = server::lease(key);
    lease.mode = mode;
    lease
}

async fn acquire_eventually(store: &RedisStore, lease: &Lease) {
    let response = eventually(async || store.acquire_one(lease).await).await;
    assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");
}

#[tokio::test]
async fn a_reader_can_release_while_a_replica_is_missing() {
    let (_primary, mut replica, store) = servers().await;
    let readers = [(); 2].map(|()| lease("job", Mode::Shared));
    for reader in &readers {
        acquire_eventually(&store, reader).await;
    }
    replica.kill().unwrap();
    for reader in &readers {
        assert_eq!(store.release_one(reader, None).await.unwrap(), Released::Released);
    }
}

/// After each failure the store retries on a new connection, which has no earlier write for the replica to acknowledge.
#[tokio::test]
async fn a_retried_minimum_hold_or_success_still_needs_the_replica() {
    let (_primary, replica, store) = servers().await;
    for (key, mode, keep) in [
        ("alone", Mode::Exclusive, Some(TTL)),
        ("shared", Mode::Shared, Some(TTL)),
        ("success", Mode::Exclusive, None),
    ] {
        let mut job = lease(key, mode);
        acquire_eventually(&store, &job).await;
        job.is_success = keep.is_none();
        replica.pause().unwrap();
        for attempt in 1..=3 {
            let response = store.release_one(&job, keep).await;
            let is_missing =
                response.as_ref().is_err_and(|error| error_cause(error).contains(MISSING_REPLICA_MESSAGE));
            assert!(is_missing, "{key}, attempt {attempt}: {response:?}");
        }
        replica.resume().unwrap();
        let response = eventually(async || store.release_one(&job, keep).await).await;
        assert_eq!(response, Released::AlreadyReleased);
    }
}

#[tokio::test]
async fn a_timed_out_wait_reports_the_missing_replica() {
    let (_primary, mut replica, store) = servers().await;
    replica.kill().unwrap();
    let locker = Locker::new(store);
    let wait = Duration::from_secs(3);
    let calls = (0..5).map(|key| {
        let request = locker.lock(format!("job:{key}")).wait(wait);
        tokio::spawn(async move {
            let started = Instant::now();
            (request.acquire().await.unwrap_err().to_string(), started.elapsed())
        })
    });
    for call in calls.collect::<Vec<_>>() {
        let (text, waited) = call.await.unwrap();
        assert!(text.contains(MISSING_REPLICA_MESSAGE), "{text}");
        assert!(waited < wait * 2, "{waited:?}");
    }
}

/// Releases succeed without the replica.
#[tokio::test]
async fn recovery_is_logged_only_after_a_successful_grant() {
    let (_primary, mut replica, store) = servers().await;
    let warnings = WarningCounter::default();
    let _default = tracing::subscriber::set_default(warnings.clone());
    let locker = Locker::new(store);
    let held = [locker.lock("a").acquire().await.unwrap(), locker.lock("b").acquire().await.unwrap()];
    replica.kill().unwrap();
    locker.lock("job").wait(Duration::from_secs(3)).acquire().await.unwrap_err();
    assert_eq!(warnings.count(), 1, "the store fails");
    for guard in held {
        guard.release().await.unwrap();
    }
    assert_eq!(warnings.count(), 1, "it still fails");
    replica.restart().unwrap();
    drop(locker.lock("job").wait(TTL).acquire().await.unwrap());
    assert_eq!(warnings.count(), 2, "it works again");
}

/// From Redis 7.2 the stalled replica is noticed only after the grant.
#[tokio::test]
async fn an_unconfirmed_grant_leaves_its_window_open() {
    let (_primary, replica, store) = servers().await;
    let yearly = |locker: &Locker| locker.lock("job").once_per(Duration::from_secs(366 * 24 * 3600));
    replica.pause().unwrap();
    let first = Locker::new(store.clone());
    let error = yearly(&first).acquire_if_free().await.unwrap_err();
    assert!(error.to_string().contains("lockattr reopen"), "{error}");
    first.shutdown(TTL).await;
    replica.resume().unwrap();
    drop(yearly(&Locker::new(store)).wait(TTL).acquire().await.unwrap());
}

/// A store that waits for one replica, and the number of `WAIT` commands that it has sent together with a script.
async fn count_pipelined_waits(primary: &Server) -> (RedisStore, Arc<AtomicUsize>) {
    let count = Arc::<AtomicUsize>::default();
    let counted = Arc::clone(&count);
    let forward = async move |client: TcpStream, server: TcpStream| {
        let (mut requests, mut to_client) = client.into_split();
        let (mut responses, mut to_server) = server.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });

        let mut buffer = vec![0; 65536];
        while let Ok(length @ 1..) = requests.read(&mut buffer).await {
            let text = String::from_utf8_lossy(&buffer[..length]);
            let is_pipelined = text.contains("\nEVALSHA\r") && text.contains("\nWAIT\r");
            counted.fetch_add(is_pipelined.into(), Ordering::Relaxed);
            to_server.write_all(&buffer[..length]).await.unwrap();
        }
    };
    let address = proxy::start(primary.endpoint.address(), forward).await.unwrap();
    (RedisStore::connect(&format!("redis://{address}?replicas=1")).await.unwrap(), count)
}

#[tokio::test]
async fn a_grant_shares_its_round_trip_with_wait_but_repeated_rejections_do_not() {
    let (primary, _replica, _) = servers().await;
    let (store, pipelined) = count_pipelined_waits(&primary).await;
    let count = || pipelined.load(Ordering::Relaxed);

    acquire_eventually(&store, &lease("a", Mode::Exclusive)).await;
    acquire_eventually(&store, &lease("b", Mode::Exclusive)).await;
    acquire_eventually(&store, &lease("c", Mode::Shared)).await;
    assert!(count() > 0);

    // A second `WAIT` follows only if the replica is slow.
    let waits = || {
        let stats = Redis::send(primary.endpoint.address(), &["INFO", "commandstats"]).unwrap();
        stats.split_once("cmdstat_wait:calls=").unwrap().1.split(',').next().unwrap().parse::<u32>().unwrap()
    };
    let before = waits();
    for n in 0..20 {
        acquire_eventually(&store, &lease(&format!("job:{n}"), Mode::Exclusive)).await;
    }
    assert!(waits() - before < 40, "each grant has sent two");

    let before = count();
    for key in ["a", "a", "b", "c"] {
        let response = store.acquire_one(&lease(key, Mode::Exclusive)).await;
        assert!(matches!(response, Ok(Acquired::Taken { .. })), "{response:?}");
    }
    assert!(count() <= before + 1, "{before}, then {}", count());
}

#[tokio::test]
async fn a_pipelined_wait_that_falls_short_grants_nothing() {
    let (primary, replica, _) = servers().await;
    replica.pause().unwrap();

    for (key, mode) in [("a", Mode::Exclusive), ("b", Mode::Shared)] {
        let (store, pipelined) = count_pipelined_waits(&primary).await;
        let error = store.acquire_one(&lease(key, mode)).await.unwrap_err();
        assert!(error_cause(&error).contains(MISSING_REPLICA_MESSAGE), "{error:?}");
        assert!(pipelined.load(Ordering::Relaxed) > 0, "{mode:?}");
    }
}

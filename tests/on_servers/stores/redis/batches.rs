//! Concurrent requests, which the store sends to Redis in batches.

use std::fmt::Debug;
use std::task::{Context, Waker};
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::RedisStore;
use lockattr::store::custom::{Acquired, Lease, Moment, Released, Store, Waiting, Wake, run_in_background};
use lockattr_runtime::store::StoreExt as _;

use super::server::Server;
use crate::stores::common::{TTL, error_cause, lease, must_acquire, owner_with_version, wait_for_wake};

const REQUESTS: usize = 300;

/// Runs the futures concurrently, and returns their outputs in order.
async fn run_concurrently<T: Send + 'static>(
    all: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
) -> Vec<T> {
    let tasks: Vec<_> = all.map(tokio::spawn).collect();
    let mut responses = Vec::new();
    for task in tasks {
        responses.push(task.await.unwrap());
    }
    responses
}

async fn acquire(store: RedisStore, lease: Lease) -> Result<Acquired, String> {
    store.acquire_one(&lease).await.map_err(|error| error_cause(&error))
}

async fn release(store: RedisStore, lease: Lease) -> Released {
    store.release_one(&lease, None).await.unwrap()
}

fn script_calls(server: &Server) -> usize {
    let commands: String = server.query(&["INFO", "commandstats"]);
    let (_, counts) = commands.split_once("cmdstat_evalsha:calls=").unwrap();
    counts.split(',').next().unwrap().parse().unwrap()
}

/// Sends `request` in a batch with another, provided that some request is in flight.
pub(super) async fn send_in_batch<T>(store: &RedisStore, request: impl Future<Output = T>) -> T {
    // Holds up the keeper until both requests are queued.
    let (resume, paused) = std::sync::mpsc::channel::<()>();
    let pause = run_in_background(async move { Ok(paused.recv()) });
    let other = lease("companion");
    tokio::join!(pause, request, store.release_one(&other, None), async { drop(resume) }).1
}

/// The batch swallows the errors of the scripts that it embeds, and the store then gets the right response by resending
/// the request. So only the number of messages shows such an error.
#[tokio::test]
async fn no_healthy_request_of_a_batch_is_resent_alone() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let mut watch = store.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;

    // A request counts as in flight until its caller has seen the response.
    let mut in_flight: Vec<_> = (0..64).map(|_| Box::pin(store.inspect("other"))).collect();
    in_flight
        .retain_mut(|request| request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    send_in_batch(&store, store.acquire_one(&lease("first"))).await.unwrap();

    let acquire = async |lease: &Lease, expected: &str| {
        assert_one_message(&server, &store, store.acquire_one(lease), expected).await;
    };
    let join = async |lease: &Lease, stays: Duration, expected: &str| {
        let waiting = Waiting::new(watch.number(), Moment::now(), stays);
        assert_one_message(&server, &store, store.join(lease, waiting), expected).await;
    };
    let release = async |lease: &Lease, min_hold: Option<Duration>, expected: &str| {
        assert_one_message(&server, &store, store.release_one(lease, min_hold), expected).await;
    };

    // A key with a queue.
    let [mut holder, first, second, third] = ["key"; 4].map(lease);
    holder.tokens = 8;
    join(&holder, TTL, "Granted").await;
    acquire(&holder, "Granted").await;
    acquire(&first, "Taken").await;
    for waiter in [&first, &second, &third] {
        join(waiter, TTL, "queued: true").await;
    }
    join(&second, Duration::ZERO, "queued: false").await;
    release(&holder, None, "(Released").await;
    acquire(&holder, "Spent").await;
    release(&second, None, "NotHeld").await;

    // A suspended queue.
    let (seconds, _): (u64, u64) = server.query(&["TIME"]);
    let queue: String = server.query(&["HGET", "key", "queue"]);
    server.execute(&["HSET", "key", "queue", &format!("!{}000000 {queue}", seconds + 9)]);
    release(&first, None, "(Released").await;
    release(&first, None, "AlreadyReleased").await;
    join(&third, TTL, "Granted").await;

    // Jobs with provisional and reporting owners.
    for version in [8, 9] {
        let [mut crashed, mut run] = [(); 2].map(|()| lease(&format!("job:{version}")));
        for job in [&mut crashed, &mut run] {
            job.owner = owner_with_version(version);
            job.once_per = Some(Duration::from_secs(365 * 24 * 3600));
        }
        acquire(&crashed, "Granted").await;
        server.execute(&["HSET", &crashed.key, "expires", "1"]);
        acquire(&run, if version == 8 { "Granted" } else { "Taken" }).await;

        let mut last = if version == 8 { run } else { crashed };
        last.is_success = true;
        release(&last, Some(TTL), "(Released").await;
        release(&last, Some(TTL), "AlreadyReleased").await;
        acquire(&lease(&last.key), "Taken").await;
    }

    // Rejections that are responses too.
    server.execute(&["HSET", "foreign", "field", "value"]);
    acquire(&lease("foreign"), "did not write").await;
    server.execute(&["HSET", "last", "lockattr", "9007199254740991", "owner", "", "expires", "-1"]);
    let mut last = lease("last");
    last.tokens = 8;
    acquire(&last, "Err").await;
}

async fn assert_one_message(
    server: &Server,
    store: &RedisStore,
    request: impl Future<Output: Debug>,
    expected: &str,
) {
    let before = script_calls(server);
    let response = format!("{:?}", send_in_batch(store, request).await);

    assert!(response.contains(expected), "{response} lacks {expected}");
    assert_eq!(script_calls(server) - before, 1, "{response}");
}

#[tokio::test]
async fn concurrent_requests_are_batched() {
    let server = Server::start(&[]);
    assert_requests_are_batched(&server, server.store().await).await;
}

pub(super) async fn assert_requests_are_batched(server: &Server, store: RedisStore) {
    let locker = Locker::new(store);
    drop(locker.lock("first").acquire().await.unwrap());
    let before = script_calls(server);
    let tasks = (0..REQUESTS).map(|n| {
        let locker = locker.clone();
        async move {
            let held = locker.lock(format!("account:{n}")).acquire().await.unwrap();
            held.release().await.unwrap();
        }
    });
    run_concurrently(tasks).await;
    let sent = script_calls(server) - before;
    // The size of the batches depends on how busy the machine is.
    assert!(sent < 2 * REQUESTS, "{sent} messages for {} requests", 2 * REQUESTS);
    let held = run_concurrently((0..REQUESTS).map(|n| {
        let locker = locker.clone();
        async move { locker.lock(format!("account:{n}")).acquire().await.unwrap() }
    }));
    assert_eq!(held.await.len(), REQUESTS);
}

#[tokio::test]
async fn each_request_in_a_batch_gets_its_own_response() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let leases: Vec<_> = (0..REQUESTS).map(|n| lease(&format!("key:{n}"))).collect();
    let holder = lease("key:1");
    must_acquire(&store, &holder).await;
    server.execute(&["SET", "key:2", "x"]);

    let granted = run_concurrently(leases.iter().map(|lease| acquire(store.clone(), lease.clone()))).await;
    for (n, response) in granted.iter().enumerate() {
        match (n, response) {
            (1, Ok(Acquired::Taken { .. })) | (0 | 3.., Ok(Acquired::Granted { .. })) => {}
            (2, Err(why)) => assert!(why.contains("did not write"), "{why}"),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(server.query::<String>(&["GET", "key:2"]), "x");

    let strangers = leases.iter().skip(3).map(|held| lease(&held.key));
    let responses = run_concurrently(strangers.map(|lease| release(store.clone(), lease))).await;
    assert!(responses.iter().all(|response| *response == Released::NotHeld), "{responses:?}");
    for expected in [Released::Released, Released::AlreadyReleased] {
        let responses =
            run_concurrently(leases.iter().skip(3).map(|lease| release(store.clone(), lease.clone()))).await;
        assert!(responses.iter().all(|response| *response == expected), "{responses:?}");
    }
}

#[tokio::test]
async fn exactly_one_batched_request_for_a_key_is_granted() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let responses = run_concurrently((0..REQUESTS).map(|_| acquire(store.clone(), lease("job")))).await;
    let granted =
        responses.iter().filter(|response| matches!(response, Ok(Acquired::Granted { .. }))).count();
    let taken = responses.iter().filter(|response| matches!(response, Ok(Acquired::Taken { .. }))).count();
    assert_eq!((granted, taken), (1, REQUESTS - 1));
}

/// The server rejects the whole batch because of one key.
#[tokio::test]
async fn a_forbidden_key_does_not_fail_the_rest_of_its_batch() {
    let server = Server::start(&[]);
    server.execute(&["ACL", "SETUSER", "app", "on", ">hunter2", "~key:*", "&*", "+@all"]);
    let store = RedisStore::connect(&server.url_as("app", "hunter2")).await.unwrap();
    let keys = (0..REQUESTS).map(|n| if n == 99 { "secret".to_owned() } else { format!("key:{n}") });
    let responses = run_concurrently(keys.map(|key| acquire(store.clone(), lease(&key)))).await;
    for (n, response) in responses.iter().enumerate() {
        assert_eq!(matches!(response, Ok(Acquired::Granted { .. })), n != 99, "{n}: {response:?}");
    }
}

/// New locks need memory, and releases do not, even in the same batch.
#[tokio::test]
async fn full_memory_rejects_acquisitions_but_not_releases() {
    let server = Server::start(&["--maxmemory-policy", "noeviction"]);
    let store = server.store().await;
    let held: Vec<_> = (0..REQUESTS).map(|n| lease(&format!("key:{n}"))).collect();
    run_concurrently(held.iter().map(|lease| acquire(store.clone(), lease.clone()))).await;
    server.execute(&["CONFIG", "SET", "maxmemory", "100000"]);
    let uses = held.into_iter().enumerate().map(|(n, held)| {
        let store = store.clone();
        async move {
            let new = lease(&format!("new:{n}"));
            tokio::join!(store.release_one(&held, None), store.acquire_one(&new))
        }
    });
    for (released, acquired) in run_concurrently(uses).await {
        assert_eq!(released.unwrap(), Released::Released);
        let error = acquired.unwrap_err();
        assert!(!error.is_unknown() && error_cause(&error).contains("memory is full"), "{error:?}");
    }
}

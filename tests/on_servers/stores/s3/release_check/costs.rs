//! The numbers of requests that the manual states, and a server that limits them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use lockattr::store::S3Store;
use lockattr::store::custom::Store as _;
use lockattr::{Locker, Wait};

use super::gateway::{Gateway, response};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn connecting_and_locking_take_three_requests_each() {
    let gateway = Gateway::start(|_| None);
    for probes in [4, 3] {
        let locker = Locker::connect(&gateway.url("counts")).await.unwrap();
        assert_eq!(gateway.take_methods(), vec!["PUT"; probes]);
        for expected in [&["GET", "PUT", "PUT"][..], &["PUT", "PUT"]] {
            locker.lock("k").run(async |_| ()).await.unwrap();
            assert_eq!(methods_without_listings(&gateway), expected);
        }
    }
}

/// One locker in a hundred collects garbage after its first grant.
fn methods_without_listings(gateway: &Gateway) -> Vec<String> {
    gateway.take_methods().into_iter().filter(|method| method != "LIST").collect()
}

#[tokio::test]
async fn collection_reads_no_recent_record_and_a_jobs_record_once() {
    let gateway = Gateway::start(|_| None);
    let store = S3Store::connect(&gateway.url("collection")).await.unwrap();
    let locker = Locker::new(store.clone());
    locker.lock("free").run(async |_| ()).await.unwrap();
    locker.lock("yearly").once_per(MINUTE * 60 * 24 * 365).run(async |_| ()).await.unwrap();
    gateway.take_methods();
    for (retention, removed, expected) in
        [(MINUTE, 0, &[][..]), (Duration::ZERO, 1, &["GET", "PUT", "GET"]), (Duration::ZERO, 0, &[])]
    {
        assert_eq!(store.collect(retention, 10).await.unwrap(), removed);
        assert_eq!(methods_without_listings(&gateway), expected);
    }
}

#[tokio::test]
async fn a_long_wait_costs_under_twenty_requests_a_minute() {
    let holder = Locker::new(super::open_store("waiting".to_owned()).await);
    let guard = holder.lock("k").expires(MINUTE / 10).acquire().await.unwrap();
    let gateway = Gateway::start(|_| None);
    let waiter = tokio::spawn(
        Locker::connect(&gateway.url("waiting")).await.unwrap().lock("k").wait(Wait::Forever).acquire(),
    );
    tokio::time::sleep(MINUTE).await;
    gateway.take_methods();
    tokio::time::sleep(MINUTE).await;
    let methods = gateway.take_methods();
    assert!((10..=18).contains(&methods.len()), "{methods:?}");
    drop(guard);
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn locks_work_with_one_write_a_second() {
    let mut last_writes = HashMap::<String, Instant>::new();
    let gateway = Gateway::start(move |head| {
        let path = head.strip_prefix("PUT ")?.split(' ').next()?;
        if last_writes.get(path).is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
            return Some(response(429, "TooManyRequests", ""));
        }
        last_writes.insert(path.to_owned(), Instant::now());
        None
    });
    let connect = |url: String| async move { Locker::connect(&url).await.unwrap() };
    let simultaneous: tokio::task::JoinSet<_> = (0..10).map(|_| connect(gateway.url("throttled"))).collect();
    let locker = simultaneous.join_all().await.remove(0);
    for request in [
        locker.lock("a"),
        locker.lock_many(["a", "b"]),
        locker.lock("c").read(true),
        locker.lock("d").once_per(MINUTE),
    ] {
        request.acquire().await.unwrap().release().await.unwrap();
        assert_eq!(locker.list("", None, 10).await.unwrap(), []);
    }
}

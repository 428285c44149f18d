//! The contents of a Redis database: records, the keys of other applications beside them, and evictions.

use std::sync::Arc;
use std::time::Duration;

use lockattr::lease::{Holder, Mode, RecordState};
use lockattr::store::RedisStore;
use lockattr::store::custom::{Acquired, Lease, ListRequest, Moment, Owner, Store, Waiting, Watch};
use lockattr::{FencingToken, Locker};
use lockattr_runtime::store::StoreExt as _;

use super::server::Server;
use crate::servers::number_after;
use crate::stores::common::{TTL, error_cause, lease, must_acquire};

const WEEK_MS: i64 = 7 * 24 * 60 * 60 * 1000;

#[tokio::test]
async fn eviction_spares_held_keys_minimum_holds_and_used_windows() {
    for policy in ["volatile-lru", "volatile-ttl", "volatile-random", "volatile-lfu"] {
        let server = Server::start(&["--maxmemory-policy", policy]);
        let store = server.store().await;

        let (mut held, mut freed) = (Vec::new(), Vec::new());
        for number in 0..50 {
            let (used, kept, mut window, free) = (
                lease(&format!("held:{number}")),
                lease(&format!("kept:{number}")),
                lease(&format!("window:{number}")),
                lease(&format!("free:{number}")),
            );
            window.once_per = Some(TTL * 60 * 24);
            for lease in [&used, &kept, &window, &free] {
                must_acquire(&store, lease).await;
            }
            store.release_one(&kept, Some(TTL)).await.unwrap();
            store.release_one(&window, None).await.unwrap();
            store.release_one(&free, None).await.unwrap();
            held.extend([used, kept, window]);
            freed.push(free);
        }

        server.execute(&["CONFIG", "SET", "maxmemory", "2500000"]);
        // Write more than fits. These keys have no TTL, so the server cannot evict them, and eventually rejects them.
        for number in 0..2000 {
            let filler = format!("filler:{number}");
            let value = "x".repeat(2000);
            if server.try_execute(&["SET", &filler, &value]).is_err() {
                break;
            }
        }

        let evicted: usize =
            freed.iter().map(|lease| 1 - server.query::<usize>(&["EXISTS", &lease.key])).sum();
        assert!(evicted > 0, "{policy}: there was no pressure");

        for lease in &held {
            let mut rival = lease.clone();
            rival.owner = Owner::random();
            let response = store.acquire_one(&rival).await.unwrap();
            assert!(matches!(response, Acquired::Taken { .. }), "{policy}: {} is {response:?}", lease.key);
        }
    }
}

/// A record in use has a Redis TTL only if that does not make it evictable.
#[tokio::test]
async fn unused_records_get_a_redis_ttl() {
    for (policy, is_safe) in [("noeviction", true), ("volatile-ttl", false)] {
        let server = Server::start(&["--maxmemory-policy", policy]);
        let store = server.store().await;
        let lasts = |key: &str, min: i64| {
            let left = server.query::<i64>(&["PTTL", key]);
            assert!((min..=min + 80_000).contains(&left), "{policy}: {left}");
        };
        let used = |key: &str| if is_safe { lasts(key, WEEK_MS) } else { lasts(key, -1) };

        for _ in 0..2 {
            let job = lease("job");
            must_acquire(&store, &job).await;
            used("job");
            store.renew(&job).await.unwrap();
            used("job");
            store.release_one(&job, None).await.unwrap();
            lasts("job", WEEK_MS - 10_000);
        }

        let (mut daily, kept) = (lease("daily"), lease("kept"));
        daily.once_per = Some(TTL * 60 * 24 * 30);
        must_acquire(&store, &daily).await;
        store.release_one(&daily, None).await.unwrap();
        let left = server.query::<i64>(&["PTTL", "daily"]);
        assert!(if is_safe { left > WEEK_MS } else { left == -1 }, "{policy}: {left}");

        must_acquire(&store, &kept).await;
        store.release_one(&kept, Some(TTL)).await.unwrap();
        used("kept");
    }
}

/// Adds waiters, whose entries last `entry_ttl`, until the queue is full. Returns the first that was not queued.
async fn fill_queue(store: &RedisStore, watch: &Watch, entry_ttl: Duration) -> Lease {
    let mut entries = 0;
    loop {
        let mut waiter = lease("job");
        waiter.holder = Arc::new(Holder::new("host", 7, "x".repeat(10_000)));
        let waiting = Waiting::new(watch.number(), Moment::now(), entry_ttl);
        match store.join(&waiter, waiting).await.unwrap() {
            Acquired::Taken { queued: true, .. } => entries += 1,
            Acquired::Taken { .. } if entries > 0 => return waiter,
            // The server has not confirmed the subscription yet.
            Acquired::Taken { .. } => tokio::time::sleep(Duration::from_millis(10)).await,
            other => panic!("{other:?}"),
        }
    }
}

/// Otherwise the key would pass among the queued waiters forever.
#[tokio::test]
async fn a_waiter_finds_the_key_free_although_the_queue_is_full() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let (watch, held) = (store.watch().unwrap(), lease("job"));
    must_acquire(&store, &held).await;
    let late = fill_queue(&store, &watch, TTL).await;
    store.release_one(&held, None).await.unwrap();
    must_acquire(&store, &late).await;
}

#[tokio::test]
async fn waiters_that_crashed_leave_room_for_others() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let watch = store.watch().unwrap();
    must_acquire(&store, &lease("job")).await;
    fill_queue(&store, &watch, Duration::from_secs(2)).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let waiting = Waiting::new(watch.number(), Moment::now(), TTL);
    let response = store.join(&lease("job"), waiting).await.unwrap();
    assert!(matches!(response, Acquired::Taken { queued: true, .. }), "{response:?}");
    let queue: String = server.query(&["HGET", "job", "queue"]);
    assert!(queue.len() < 1_000, "{queue}");
}

#[tokio::test]
async fn the_retention_option_sets_the_redis_ttl() {
    let server = Server::start(&[]);
    let url = format!("{}&retention=2", server.url());
    let store = RedisStore::connect(&url).await.unwrap();
    must_acquire(&store, &lease("job")).await;
    let left = server.query::<i64>(&["PTTL", "job"]);
    assert!((7_200_000..=7_270_000).contains(&left), "{left}");

    // So does a queue grant.
    let (watch, held) = (store.watch().unwrap(), lease("next"));
    must_acquire(&store, &held).await;
    let next = lease("next");
    let waiting = || Waiting::new(watch.number(), Moment::now(), TTL);
    while !matches!(store.join(&next, waiting()).await, Ok(Acquired::Taken { queued: true, .. })) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    server.execute(&["PERSIST", "next"]);
    store.release_one(&held, None).await.unwrap();
    let left = server.query::<i64>(&["PTTL", "next"]);
    assert!((7_200_000..=7_270_000).contains(&left), "{left}");
}

/// Other applications may have millions of keys in the database.
#[tokio::test]
async fn locking_and_default_collection_never_scan_the_database() {
    let server = Server::start(&[]);
    let locker = Locker::new(server.store().await);
    drop(locker.lock("job").acquire().await.unwrap());
    let store = server.store().await;
    assert_eq!(store.collect(TTL * 60 * 24 * 7, 1_000).await.unwrap(), 0);
    let commands: String = server.query(&["INFO", "commandstats"]);
    assert!(commands.contains("cmdstat_evalsha") && !commands.contains("cmdstat_scan"), "{commands}");
}

#[tokio::test]
async fn a_record_is_small() {
    let server = Server::start(&[]);
    let store = server.store().await;
    must_acquire(&store, &lease("job")).await;
    let record: Vec<String> = server.query(&["HVALS", "job"]);
    let bytes: usize = server.query(&["MEMORY", "USAGE", "job"]);
    assert!(bytes < 400, "{bytes} bytes: {record:?}");
}

#[tokio::test]
async fn foreign_keys_are_not_acquired_listed_or_removed() {
    let server = Server::start(&[]);
    let store = server.store().await;
    server.execute(&["SET", "text", "x"]);
    server.execute(&["HSET", "hash", "owner", "x", "expires", "1", "ttl", "1"]);
    server.execute(&["HSET", "empty", "", ""]);
    let binary: redis::Value = {
        let mut admin = server.client().get_connection().unwrap();
        redis::cmd("HSET").arg(b"bin\xff\x00").arg("a").arg("b").query(&mut admin).unwrap()
    };
    assert_eq!(binary, redis::Value::Int(1));

    for key in ["text", "hash", "empty"] {
        let error = store.acquire_one(&lease(key)).await.unwrap_err();
        assert!(!error.is_unknown() && error_cause(&error).contains("did not write"), "{key}: {error:?}");
        assert!(!error.is_retryable(), "{key}: {error:?}");
    }

    let many = [lease("free"), lease("hash")];
    assert!(!store.acquire_many(&many).await.unwrap_err().is_unknown());
    for key in ["hash", "empty", "free"] {
        assert_eq!(store.inspect(key).await.unwrap(), None, "{key}");
        assert!(matches!(store.renew(&lease(key)).await, Ok(lockattr::store::custom::Renewed::Lost)));
        store.release_one(&lease(key), None).await.unwrap();
        store.force_release(key, FencingToken::new(1)).await.unwrap();
    }

    assert_eq!(store.list(ListRequest::new("", None, 100)).await.unwrap(), []);
    assert_eq!(store.collect(Duration::ZERO, 100).await.unwrap(), 0);
    assert_eq!(server.query::<usize>(&["DBSIZE"]), 4);
    assert_eq!(server.query::<usize>(&["HLEN", "hash"]), 3);
}

#[tokio::test]
async fn the_record_of_a_crashed_holder_is_collected() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let mut crashed = lease("order:1");
    crashed.ttl = Duration::from_millis(200);
    let token = must_acquire(&store, &crashed).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(store.collect(TTL, 10).await.unwrap(), 0);
    assert_eq!(store.collect(Duration::from_millis(50), 10).await.unwrap(), 1);
    assert_eq!(server.query::<usize>(&["DBSIZE"]), 0);
    assert!(must_acquire(&store, &lease("order:1")).await > token);
}

#[tokio::test]
async fn ten_thousand_keys_are_listed_in_pages() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let mut wanted = Vec::new();
    for chunk in 0..100_u32 {
        let leases: Vec<_> =
            (0..100_u32).map(|n| lease(&format!("list*[{}]", (chunk * 100 + n) * 7919 % 10_000))).collect();
        wanted.extend(leases.iter().map(|lease| lease.key.clone()));
        store.acquire_many(&leases).await.unwrap();
    }
    must_acquire(&store, &lease("list")).await;
    wanted.sort();
    let (mut seen, mut after) = (Vec::new(), None);
    loop {
        let page = store.list(ListRequest::new("list*[", after.as_deref(), 1500)).await.unwrap();
        seen.extend(page.iter().map(|record| record.key.clone()));
        match page.last() {
            Some(last) if page.len() == 1500 => after = Some(last.key.clone()),
            _ => break,
        }
    }
    assert_eq!(seen.len(), 10_000);
    assert_eq!(seen, wanted);
}

#[tokio::test]
async fn unusual_keys_and_holders_round_trip() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let long = "ü".repeat(190);
    for key in ["{a}{b}", "a\u{a0}b", "\u{202e}x", "%s%d", "'\"\\", "🔒", "^-]", &long] {
        let mut lease = lease(key);
        lease.holder = Arc::new(Holder::new("a b\u{e9}", 7, "line\nand {other}\n"));
        let token = must_acquire(&store, &lease).await;
        let record = store.list(ListRequest::new(key, None, 10)).await.unwrap().pop().unwrap();
        assert_eq!((&*record.key, record.token), (key, token));
        match record.state {
            RecordState::Held { holder, .. } => assert_eq!(holder, lease.holder),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_backward_clock_step_blocks_a_key_for_at_most_one_ttl() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let (held, free) = (lease("held"), lease("free"));
    let token = must_acquire(&store, &held).await;
    must_acquire(&store, &free).await;
    store.release_one(&free, None).await.unwrap();

    // These times are an hour ahead, as if the server had written them before its clock was set back.
    let ahead: Vec<i64> = server.query(&["TIME"]);
    let ahead = ((ahead[0] + 3600) * 1_000_000).to_string();
    server.execute(&["HSET", "held", "expires", &ahead, "granted", &ahead, "lockattr", &ahead]);
    server.execute(&["HSET", "free", "expires", &format!("-{ahead}"), "lockattr", &ahead]);

    match store.acquire_one(&lease("held")).await.unwrap() {
        Acquired::Taken { remaining, .. } => assert!(remaining <= TTL, "{remaining:?}"),
        other => panic!("{other:?}"),
    }
    match store.renew(&held).await.unwrap() {
        lockattr::store::custom::Renewed::Renewed { remaining } => assert!(remaining <= TTL, "{remaining:?}"),
        other => panic!("{other:?}"),
    }

    store.release_one(&held, None).await.unwrap();
    for key in ["held", "free"] {
        assert_eq!(
            must_acquire(&store, &lease(key)).await.get(),
            ahead.parse::<u64>().unwrap() + 1,
            "{token}"
        );
    }
}

/// Replicas acknowledge only what the same connection has written, so a repeated request must write again.
#[tokio::test]
async fn a_repeated_acquisition_rewrites_the_record() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let changes = || {
        let info: String = server.query(&["INFO", "persistence"]);
        number_after(&info, "rdb_changes_since_last_save:").unwrap()
    };
    let lease = lease("k");
    let token = must_acquire(&store, &lease).await;
    let before = changes();
    assert_eq!(must_acquire(&store, &lease).await, token);
    assert!(changes() > before);
}

/// The same holds after an exclusive lock. The scripts read the minimum hold from the encoded group.
#[tokio::test]
async fn a_minimum_hold_of_readers_needs_no_lock_delay() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let mut readers = [lease("job"), lease("job")];
    for reader in &mut readers {
        reader.mode = Mode::Shared;
        must_acquire(&store, reader).await;
    }
    let mut careful = lease("job");
    careful.lock_delay = TTL;
    let keep = Duration::from_millis(500);
    store.release_one(&readers[0], Some(keep)).await.unwrap();
    let left = async || match store.acquire_one(&careful).await.unwrap() {
        Acquired::Taken { remaining, .. } => remaining,
        // On a slow machine, the hold may be over already.
        Acquired::Granted { .. } => Duration::ZERO,
        other => panic!("{other:?}"),
    };
    assert!(left().await > TTL, "the other reader may crash");
    store.release_one(&readers[1], Some(keep)).await.unwrap();
    assert!(left().await <= keep);
    tokio::time::sleep(keep).await;
    must_acquire(&store, &careful).await;
}

#[tokio::test]
async fn the_last_token_is_granted_once() {
    const MAX_TOKEN: u64 = (1 << 53) - 1;
    let server = Server::start(&[]);
    let (first, second) = (Locker::new(server.store().await), Locker::new(server.store().await));
    let token = (MAX_TOKEN - 1).to_string();
    server.execute(&["HSET", "lockattr:k", "lockattr", &token, "owner", "", "expires", "-1"]);
    let last = first.lock("k").acquire().await.unwrap();
    assert_eq!(last.token().get(), MAX_TOKEN);

    // A release grants the key to a queued waiter by another script.
    let waiter = tokio::spawn(second.lock("k").wait(TTL).acquire());
    while !server.query::<bool>(&["HEXISTS", "lockattr:k", "queue"]) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    last.release().await.unwrap();
    for error in [waiter.await.unwrap().unwrap_err(), first.lock("k").acquire().await.unwrap_err()] {
        assert!(error.to_string().contains("token"), "{error}");
    }
}

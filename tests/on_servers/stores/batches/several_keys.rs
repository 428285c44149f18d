//! PostgreSQL's batches of requests with several exclusive keys.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use lockattr::lease::Mode;
use lockattr::store::custom::{Acquired, ListRequest, Owner};
use lockattr_runtime::store::StoreExt as _;
use sqlx::PgPool;

use super::*;
use crate::stores::postgres::server::Server;

/// A store behind a counting proxy and `PgBouncer`, and a direct pool.
struct Fixture {
    store: PostgresStore,
    proxy: Arc<ProxyState>,
    pool: PgPool,
    _servers: (servers::Server, Server),
}

impl Fixture {
    async fn start() -> Self {
        let server = Server::start(&["fsync=off"]);
        server.store().await;
        let bouncer = servers::Server::start(PgBouncer::new(server.0.endpoint.address())).unwrap();
        let (proxy, url) = proxy(&bouncer).await;
        let store = PostgresStore::connect(&format!("{url}&lockattr_notify=true")).await.unwrap();
        Self { store, proxy, pool: server.pool().await, _servers: (bouncer, server) }
    }
}

pub(super) fn request(keys: &[impl AsRef<str>]) -> Vec<Lease> {
    let owner = Owner::random();
    keys.iter().map(|key| Lease::new(format!("{KEY_TAG}{}", key.as_ref()), owner, 10 * TTL)).collect()
}

async fn is_granted(store: &PostgresStore, leases: &[Lease]) -> bool {
    matches!(store.acquire_many(leases).await.unwrap(), Acquired::Granted { .. })
}

async fn held_keys(store: &PostgresStore, prefix: &str) -> BTreeSet<Arc<str>> {
    let records = store.list(ListRequest::new(&format!("{KEY_TAG}{prefix}"), None, 10 * KEYS)).await.unwrap();
    records.into_iter().map(|record| record.key).collect()
}

#[tokio::test]
async fn a_lone_call_takes_two_requests() {
    let Fixture { store, proxy, .. } = &Fixture::start().await;
    for keep in [None, Some(10 * TTL)] {
        let mut pair = request(&["lone b", "lone a"]);
        pair[0].tokens = 5;
        proxy.requests.store(0, SeqCst);
        let tokens = store.acquire_many(&pair).await.unwrap().tokens();
        assert_eq!(tokens.len(), 2);
        assert_eq!(store.release_many(&pair, keep).await.unwrap(), Released::Released);
        assert_eq!(proxy.requests.load(SeqCst), 2);
        for (lease, first) in pair.iter().zip(tokens) {
            let record = store.inspect(&lease.key).await.unwrap().unwrap();
            assert_eq!(record.token.get() + 1, first.get() + u64::from(lease.tokens));
            assert_eq!(record.state == RecordState::Free, keep.is_none());
        }
        assert!(!is_granted(store, &pair).await, "a late duplicate revived its lease");
    }
}

#[tokio::test]
async fn disjoint_pairs_are_batched() {
    let Fixture { store, proxy, .. } = &Fixture::start().await;
    for _new_then_existing in 0..2 {
        let pairs: Vec<_> = (0..KEYS).map(|n| request(&[format!("from{n}"), format!("to{n}")])).collect();
        let count = |all: Vec<bool>| all.into_iter().filter(|is| *is).count();
        let release = |expected: Released| {
            let calls = pairs
                .iter()
                .map(move |pair| store.release_many(pair, None).map(move |all| all.unwrap() == expected));
            run_concurrently(calls).map(count)
        };
        assert_eq!(proxy.assert_batched(release(Released::NotHeld)).await, KEYS);
        let grants = run_concurrently(pairs.iter().map(|pair| is_granted(store, pair)));
        assert_eq!(proxy.assert_batched(grants.map(count)).await, KEYS);
        assert_eq!(proxy.assert_batched(release(Released::Released)).await, KEYS);
    }
}

#[tokio::test]
async fn overlapping_sets_get_all_keys_or_none() {
    let Fixture { store, .. } = &Fixture::start().await;
    let sets: Vec<_> =
        (0..40).map(|n| request(&[n + 7, n, n + 1].map(|n| format!("ring{}", n % 40)))).collect();
    let grants = run_concurrently(sets.iter().map(|set| is_granted(store, set))).await;
    let mut granted = BTreeSet::new();
    for lease in sets.iter().zip(grants).filter(|(_, is_granted)| *is_granted).flat_map(|(set, _)| set) {
        assert!(granted.insert(Arc::clone(&lease.key)), "{} has two holders", lease.key);
    }
    assert_eq!(held_keys(store, "ring").await, granted);
    assert!(
        sets.iter().all(|set| set.iter().any(|lease| granted.contains(&lease.key))),
        "a free set was rejected"
    );
}

#[tokio::test]
async fn a_rejection_writes_nothing() {
    let Fixture { store, proxy, pool, .. } = &Fixture::start().await;
    let first = request(&["no free", "no held"]);
    assert!(is_granted(store, &first).await);
    store.release_one(&first[0], None).await.unwrap();
    // A row lock changes `xmax`.
    let versions = "select concat_ws(' ', lock_key, xmin, xmax) from lockattr_lock where lock_key like '@@@@@@no %' order by 1";
    let versions = async || sqlx::query_scalar::<_, String>(versions).fetch_all(pool).await.unwrap();
    let before = versions().await;
    for requests in [2, 1, 1] {
        proxy.requests.store(0, SeqCst);
        assert!(!is_granted(store, &request(&["no free", "no held", "no new"])).await);
        assert_eq!(proxy.requests.load(SeqCst), requests);
    }
    assert_eq!(versions().await, before);
}

/// With a read first, it would lose each race against a process that releases and acquires the key in a loop.
#[tokio::test]
async fn a_waiter_is_granted_in_one_request() {
    let Fixture { store, proxy, .. } = &Fixture::start().await;
    let worker = request(&["clearing", "customer"]);
    assert!(is_granted(store, &worker).await);
    let mut waiter = request(&["clearing", "shop"]);
    for lease in &mut waiter {
        lease.waits = TTL;
    }
    assert!(!is_granted(store, &waiter).await);
    store.release_many(&worker, None).await.unwrap();
    proxy.requests.store(0, SeqCst);
    assert!(is_granted(store, &waiter).await);
    assert_eq!(proxy.requests.load(SeqCst), 1);
}

#[tokio::test]
async fn a_waiting_pair_bars_readers() {
    let Fixture { store, pool, .. } = &Fixture::start().await;
    let mut reader = request(&["barred"]).remove(0);
    reader.mode = Mode::Shared;
    must_acquire(store, &reader).await;
    let mut pair = request(&["barred", "beside"]);
    pair[0].waits = TTL;
    for _first_then_repeated in 0..2 {
        assert!(!is_granted(store, &pair).await);
        // A barrier lasts only seconds, so a slow machine could not observe it by a rejected reader.
        let lift = r"update lockattr_lock set label = regexp_replace(label, ' \d{19}\n', E' 0\n')
            where lock_key = '@@@@@@barred' and label ~ ' \d{19}\n'";
        assert_eq!(pool.execute(lift).await.unwrap().rows_affected(), 1);
    }
}

#[tokio::test]
async fn a_locked_row_stops_its_whole_request() {
    let Fixture { store, pool, .. } = &Fixture::start().await;
    let lock_row = async || {
        let mut transaction = pool.begin().await.unwrap();
        transaction
            .execute("select from lockattr_lock where lock_key = '@@@@@@row b' for share")
            .await
            .unwrap();
        transaction
    };
    let pair = request(&["row a", "row b"]);
    assert!(is_granted(store, &pair).await);
    let transaction = lock_row().await;
    assert!(!store.release_many(&pair, None).await.unwrap_err().is_unknown());
    assert_eq!(held_keys(store, "row").await.len(), 2);
    transaction.rollback().await.unwrap();
    assert_eq!(store.release_many(&pair, None).await.unwrap(), Released::Released);
    let _transaction = lock_row().await;
    assert!(!store.acquire_many(&request(&["row a", "row b", "row c"])).await.unwrap_err().is_unknown());
    assert_eq!(held_keys(store, "row").await.len(), 0);
}

#[tokio::test]
async fn a_cancellation_leaks_no_key() {
    let Fixture { store, .. } = &Fixture::start().await;
    let cancel = async |n: u64| {
        let pair = request(&[format!("cancelled a{n}"), format!("cancelled b{n}")]);
        tokio::time::timeout(Duration::from_millis(n % 10), store.acquire_many(&pair)).await.ok();
        store.release_many(&pair, None).await.unwrap()
    };
    futures_util::future::join_all((0..200).map(cancel)).await;
    assert_eq!(held_keys(store, "cancelled").await.len(), 0);
}

//! Batches on PostgreSQL, MySQL and MongoDB, through a proxy that counts messages.

mod several_keys;
mod shares;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Waker};
use std::time::Duration;

use lockattr::lease::{Holder, RecordState};
use lockattr::store::custom::{Acquired, Lease, ListRequest, Released, Renewed, Store, Wake};
use lockattr::store::{MongoDbStore, MySqlStore, PostgresStore, StoreError};
use lockattr_runtime::store::StoreExt as _;
use mongodb::bson::doc;
use sqlx::Executor as _;
use tokio::io::{self, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::common::{TTL, lease, must_acquire, wait_for_wake};
use crate::servers::{self, postgres::PgBouncer};

const KEYS: usize = 300;
/// Part of every key, so that the proxy can distinguish requests from handshakes and heartbeats.
const KEY_TAG: &str = "@@@@@@";

#[derive(Default)]
struct ProxyState {
    requests: AtomicUsize,
    /// Closes a connection instead of forwarding its request.
    drops_requests: AtomicBool,
}

/// Returns the proxy and its URL. It runs on the test's thread, so it forwards nothing until the test awaits.
async fn proxy(server: &servers::Server) -> (Arc<ProxyState>, String) {
    let proxy_state = Arc::new(ProxyState::default());
    let shared = Arc::clone(&proxy_state);
    let forward = move |client: TcpStream, server: TcpStream| async move {
        let ((mut requests, mut client), (mut responses, mut server)) =
            (client.into_split(), server.into_split());
        tokio::spawn(async move { io::copy(&mut responses, &mut client).await });
        let mut buffer = vec![0; 1 << 20];
        while let Ok(length @ 1..) = requests.read(&mut buffer).await {
            let text = String::from_utf8_lossy(&buffer[..length]);
            if text.contains(KEY_TAG) || text.contains(&"40".repeat(KEY_TAG.len())) {
                shared.requests.fetch_add(1, SeqCst);
                if shared.drops_requests.load(SeqCst) {
                    break;
                }
            }
            server.write_all(&buffer[..length]).await?;
        }
        io::Result::Ok(())
    };
    let address = servers::proxy::start(server.endpoint.address(), forward).await.unwrap();
    (proxy_state, server.url().replace(&server.endpoint.address().to_string(), &address.to_string()))
}

fn leases(name: &str, count: usize) -> Vec<Lease> {
    (0..count).map(|n| lease(&format!("{KEY_TAG}{name}{n}"))).collect()
}

/// Starts all `calls` before any can get a response.
async fn run_concurrently<F: Future>(calls: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut calls: Vec<_> = calls.map(Box::pin).collect();
    assert!(
        calls.iter_mut().all(|call| call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending())
    );
    let mut outputs = Vec::new();
    for call in calls {
        outputs.push(call.await);
    }
    outputs
}

async fn count_granted(store: &impl Store, leases: &[Lease]) -> usize {
    let all = run_concurrently(leases.iter().map(|lease| store.acquire_one(lease))).await;
    all.iter().filter(|response| matches!(response, Ok(Acquired::Granted { .. }))).count()
}

async fn count_renewed(store: &impl Store, leases: &[Lease]) -> usize {
    let all = run_concurrently(leases.iter().map(|lease| store.renew(lease))).await;
    all.iter()
        .filter(|response| matches!(response, Ok(Renewed::Renewed { remaining }) if *remaining > TTL / 2))
        .count()
}

async fn count_released(store: &impl Store, leases: &[Lease]) -> usize {
    let all = run_concurrently(leases.iter().map(|lease| store.release_one(lease, None))).await;
    all.iter().filter(|response| matches!(response, Ok(Released::Released))).count()
}

impl ProxyState {
    async fn assert_batched(&self, calls: impl Future<Output = usize>) -> usize {
        self.requests.store(0, SeqCst);
        let (succeeded, requests) = (calls.await, self.requests.load(SeqCst));
        assert!((1..KEYS / 4).contains(&requests), "{requests} requests for {KEYS} keys");
        succeeded
    }
}

async fn assert_requests_are_batched(store: &impl Store, proxy_state: &ProxyState, bad_key: &str) {
    assert_eq!(proxy_state.assert_batched(count_released(store, &leases("never acquired", KEYS))).await, 0);
    for _new_then_existing in 0..2 {
        let all = leases("key", KEYS);
        assert_eq!(proxy_state.assert_batched(count_granted(store, &all)).await, KEYS);
        assert_eq!(
            proxy_state.assert_batched(count_released(store, &leases("key", KEYS))).await,
            0,
            "other owners"
        );
        assert_eq!(proxy_state.assert_batched(count_renewed(store, &all)).await, KEYS);
        assert_eq!(proxy_state.assert_batched(count_released(store, &all)).await, KEYS);
        assert_eq!(count_granted(store, &all[..20]).await, 0, "a late duplicate revived its lease");
    }
    assert_eq!(count_granted(store, &[leases("twice", 20), leases("twice", 20)].concat()).await, 20);
    assert_eq!(
        count_granted(store, &[leases("a", 20), vec![lease(bad_key)], leases("b", 5)].concat()).await,
        25
    );

    let expired = leases("expired", 20);
    for mut lease in expired.clone() {
        lease.ttl = Duration::from_millis(50);
        must_acquire(store, &lease).await;
    }
    while !store.list(ListRequest::new(&format!("{KEY_TAG}expired"), None, 1)).await.unwrap().is_empty() {}
    assert_eq!(count_renewed(store, &expired).await, 0);
    assert_minimum_holds_are_batched(store, proxy_state).await;
}

/// One batch has live and expired leases, successes and others, and minimum holds that are over, short or long.
async fn assert_minimum_holds_are_batched(store: &impl Store, proxy_state: &ProxyState) {
    let mut all = leases("kept", KEYS);
    let is_live = |n: usize| n.is_multiple_of(2);
    let keep = |n: usize| [Duration::from_millis(1), 10 * TTL, 100 * TTL][n % 3];

    for (n, lease) in all.iter_mut().enumerate() {
        lease.ttl = if is_live(n) { 2 * TTL } else { Duration::from_millis(50) };
    }

    // A lease this short may expire before its grant is reported.
    count_granted(store, &all).await;
    while store.list(ListRequest::new(&format!("{KEY_TAG}kept"), None, KEYS)).await.unwrap().len() > KEYS / 2
    {
    }

    for (n, lease) in all.iter_mut().enumerate() {
        lease.is_success = n % 4 < 2;
    }
    let count_with = async |leases: &[Lease], expected: Released| {
        let calls = leases.iter().enumerate().map(|(n, lease)| store.release_one(lease, Some(keep(n))));
        let responses = run_concurrently(calls).await;
        responses.into_iter().map(Result::unwrap).filter(|response| *response == expected).count()
    };

    assert_eq!(proxy_state.assert_batched(count_with(&leases("kept", KEYS), Released::NotHeld)).await, KEYS);
    assert_eq!(proxy_state.assert_batched(count_with(&all, Released::Released)).await, KEYS);
    assert_eq!(count_with(&all[..20], Released::AlreadyReleased).await, 20);

    for (n, lease) in all.iter().enumerate() {
        let is_kept = keep(n) > TTL && (is_live(n) || lease.is_success);
        match store.inspect(&lease.key).await.unwrap().unwrap().state {
            RecordState::Kept { remaining } if is_kept => {
                assert!(remaining > keep(n) / 2 && remaining < keep(n), "key {n}: {remaining:?}");
            }
            state => assert!(!is_kept && state == RecordState::Free, "key {n}: {state:?}"),
        }
    }
}

async fn a_lost_response_is_unknown(store: &impl Store, proxy_state: &ProxyState) {
    proxy_state.drops_requests.store(true, SeqCst);
    let all = run_concurrently(leases("lost", 20).iter().map(|lease| store.acquire_one(lease))).await;
    assert!(all.iter().all(|response| response.as_ref().is_err_and(StoreError::is_unknown)), "{all:?}");
}

/// A batch that waited for the row would time out, and its requests would be sent one by one.
async fn a_pinned_row_is_skipped(store: &impl Store, proxy_state: &ProxyState, pin: impl AsyncFnOnce()) {
    let all = leases("pin", KEYS);
    assert_eq!(count_granted(store, &all).await, KEYS);
    pin().await;
    assert_eq!(proxy_state.assert_batched(count_renewed(store, &all)).await, KEYS - 1);
    assert_eq!(proxy_state.assert_batched(count_released(store, &all)).await, KEYS - 1);
    assert_eq!(proxy_state.assert_batched(count_granted(store, &leases("pin", KEYS))).await, KEYS - 1);
}

#[tokio::test]
async fn requests_are_batched_on_postgres_behind_pgbouncer() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    let listener = server.notifying_store().await;
    let bouncer = servers::Server::start(PgBouncer::new(server.0.endpoint.address())).unwrap();
    let (proxy_state, url) = proxy(&bouncer).await;
    let store = PostgresStore::connect(&format!("{url}&lockattr_notify=true")).await.unwrap();
    let mut transaction = server.pool().await.begin().await.unwrap();
    let pin = "select 1 from lockattr_lock where lock_key = '@@@@@@pin99' for share";
    a_pinned_row_is_skipped(&store, &proxy_state, async || _ = transaction.execute(pin).await.unwrap()).await;
    assert_requests_are_batched(&store, &proxy_state, &"k".repeat(513)).await;
    shares::assert_batched(&store, &proxy_state).await;

    let (mut watch, all) = (listener.watch().unwrap(), leases("told", 20));
    wait_for_wake(&mut watch, &Wake::Missed).await;
    assert_eq!((count_granted(&store, &all).await, count_released(&store, &all).await), (20, 20));
    wait_for_wake(&mut watch, &Wake::Freed(Arc::clone(&all[19].key))).await;
    let pair = several_keys::request(&["told0", "told last"]);
    store.acquire_many(&pair).await.unwrap();
    store.release_many(&pair, None).await.unwrap();
    wait_for_wake(&mut watch, &Wake::Freed(Arc::clone(&pair[1].key))).await;
    a_lost_response_is_unknown(&store, &proxy_state).await;
    assert!(store.acquire_many(&several_keys::request(&["a", "b"])).await.unwrap_err().is_unknown());
}

/// A DBA sees only the first kilobyte of a message, and every version recognizes stuck commits by its start.
#[tokio::test]
async fn a_batch_is_named_in_pg_stat_activity_behind_pgbouncer() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    server.store().await;
    let bouncer = servers::Server::start(PgBouncer::new(server.0.endpoint.address())).unwrap();
    let store = PostgresStore::connect(&format!("{}&application_name=locks", bouncer.url())).await.unwrap();
    let keys: Vec<String> = (0..60).map(|n| format!("key{n}")).collect();
    let leases = several_keys::request(&keys);
    let count_sessions = async |statement: &str| {
        let sessions = format!(
            "select from pg_stat_activity where application_name = 'locks' and query like \
             'set transaction isolation level read committed; set local lock_timeout%; {statement} %'"
        );
        server.execute(&sessions).await.len()
    };
    store.acquire_many(&leases).await.unwrap();
    assert_eq!(count_sessions("insert /* lockattr: acquire several keys */").await, 1);
    store.release_many(&leases, None).await.unwrap();
    assert_eq!(count_sessions("with /* lockattr: release several keys */").await, 1);

    // The batch skips held keys, so a plain read follows.
    store.acquire_many(&several_keys::request(&keys)).await.unwrap();
    store.acquire_many(&several_keys::request(&keys)).await.unwrap();
    assert_eq!(count_sessions("select /* lockattr: read */").await, 1);
}

#[tokio::test]
async fn requests_are_batched_on_mysql() {
    let server = super::mysql::server::Server::start(&["innodb-flush-log-at-trx-commit=0"]);
    let (proxy_state, url) = proxy(&server.0).await;
    let store = MySqlStore::connect(&format!("{url}&lockattr_migrate=true")).await.unwrap();
    let mut transaction = server.pool().await.begin().await.unwrap();
    let pin = "select 1 from lockattr_lock where lock_key = '@@@@@@pin99' lock in share mode";
    a_pinned_row_is_skipped(&store, &proxy_state, async || _ = transaction.execute(pin).await.unwrap()).await;
    assert_requests_are_batched(&store, &proxy_state, &"k".repeat(513)).await;

    // This label fails inside the batch's transaction. If that stayed open, later grants would not be committed.
    transaction.rollback().await.unwrap();
    server.execute("alter table lockattr_lock modify label varbinary(1) not null").await;
    let mut all = leases("label", 20);
    all[19].holder = Arc::new(Holder::new("", 0, "too long"));
    assert_eq!(count_granted(&store, &all).await, 19);
    assert_eq!(
        server
            .store()
            .await
            .list(ListRequest::new(&format!("{KEY_TAG}label"), None, 20))
            .await
            .unwrap()
            .len(),
        19
    );
    a_lost_response_is_unknown(&store, &proxy_state).await;
}

#[tokio::test]
async fn requests_are_batched_on_mongodb() {
    let server = super::mongodb::server::Server::start();
    let (proxy_state, url) = proxy(&server.0).await;
    let store = MongoDbStore::connect(&format!("{url}&lockattr_collection=locks")).await.unwrap();
    let records = super::mongodb::server::database(&server.url()).await.collection("locks");
    let foreign = doc! {"_id": "foreign", "token": "text"};
    records.insert_one(foreign.clone()).await.unwrap();
    assert_requests_are_batched(&store, &proxy_state, "foreign").await;
    assert_eq!(records.find_one(doc! {"_id": "foreign"}).await.unwrap(), Some(foreign));
}

//! Real servers behind a slow link, and requests that are cancelled while a server stalls.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use lockattr::lease::RecordState;
use lockattr::store::custom::Store;
use lockattr::store::{QuorumOptions, SqliteOptions};
use lockattr::{LockError, Locker};
use lockattr_runtime::store::StoreExt as _;
use sqlx::{Connection as _, Executor as _};
use tokio::io::{self, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::common::{TTL, eventually, lease, must_acquire};

const EXPIRES: Duration = Duration::from_secs(8);

/// Precedes the six digits of a key.
const KEY_TAG: &str = "@@@@";

/// The cost of a message to a server that handles 100 keys per second, batched or not. SQL has keys in hexadecimal.
fn delay_per_key(message: &[u8]) -> Duration {
    let (text, hex) = (String::from_utf8_lossy(message), "40".repeat(KEY_TAG.len()));
    let after = |mark, digits| text.split(mark).skip(1).filter_map(move |rest: &str| rest.get(..digits));
    let keys: HashSet<_> = after(KEY_TAG, 6).chain(after(hex.as_str(), 12)).collect();
    Duration::from_millis(10 * keys.len() as u64)
}

/// Returns `url` through a proxy that forwards up to `chunk` bytes of requests at a time, each after its `cost`.
async fn throttled_url(url: &str, server: SocketAddr, chunk: usize, cost: fn(&[u8]) -> Duration) -> String {
    let link = Arc::new(tokio::sync::Mutex::new(()));
    let forward = move |client: TcpStream, server: TcpStream| async move {
        let ((mut requests, mut client), (mut responses, mut server)) =
            (client.into_split(), server.into_split());
        tokio::spawn(async move { io::copy(&mut responses, &mut client).await });
        let mut buffer = vec![0; chunk];
        while let Ok(length @ 1..) = requests.read(&mut buffer).await {
            let cost = cost(&buffer[..length]);
            if !cost.is_zero() {
                let _busy = link.lock().await;
                sleep(cost).await;
            }
            server.write_all(&buffer[..length]).await?;
        }
        io::Result::Ok(())
    };
    let proxy = crate::servers::proxy::start(server, forward).await.unwrap();
    url.replace(&server.to_string(), &proxy.to_string())
}

async fn assert_overload_loses_no_held_lock(url: &str, expires: Duration) {
    let locker = Locker::connect(url).await.unwrap();
    let mut tasks = JoinSet::new();
    for task in 0..8 {
        let locker = locker.clone();
        tasks.spawn(async move {
            let mut guards = Vec::new();
            for n in 0..u32::MAX {
                let lock = locker.lock(format!("{KEY_TAG}{task}{n:05}")).expires(expires);
                match lock.acquire().await {
                    Ok(guard) => guards.push(guard),
                    Err(error @ LockError::Store { .. }) if error.to_string().contains("overloaded") => break,
                    // An acquisition may also time out behind renewals.
                    Err(error) => assert!(error.is_retryable() && !error.is_busy(), "{error}"),
                }
            }
            guards
        });
    }
    let results = timeout(TTL, tasks.join_all()).await.expect("no acquisition was rejected");
    sleep(expires).await;
    let guards: Vec<_> = results.into_iter().flatten().collect();
    assert!(guards.len() > 16, "only {} locks were admitted", guards.len());
    assert_eq!(guards.iter().filter(|guard| !guard.is_held()).count(), 0, "lost of {}", guards.len());
}

#[tokio::test]
async fn overloaded_postgres_rejects_new_locks_and_keeps_held_ones() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    server.store().await;
    assert_overload_loses_no_held_lock(
        &throttled_url(&server.url(), server.0.endpoint.address(), 1 << 16, delay_per_key).await,
        EXPIRES,
    )
    .await;
}

#[tokio::test]
async fn overloaded_mysql_rejects_new_locks_and_keeps_held_ones() {
    let server = super::mysql::server::Server::start(&["innodb-flush-log-at-trx-commit=0"]);
    server.store().await;
    assert_overload_loses_no_held_lock(
        &throttled_url(&server.url(), server.0.endpoint.address(), 1 << 16, delay_per_key).await,
        EXPIRES,
    )
    .await;
}

#[tokio::test]
async fn overloaded_redis_rejects_new_locks_and_keeps_held_ones() {
    let server = super::redis::server::Server::start_with_port(&[]);
    // Loads the scripts, which would otherwise take up the link for seconds.
    let store = server.store().await;
    let warm_up = (0..500).map(|n| {
        let (store, lease) = (store.clone(), lease(&n.to_string()));
        async move {
            must_acquire(&store, &lease).await;
            store.renew(&lease).await.unwrap();
        }
    });
    warm_up.collect::<JoinSet<_>>().join_all().await;
    store.renew(&lease("alone")).await.unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], server.port()));
    assert_overload_loses_no_held_lock(
        &throttled_url(&format!("redis://{address}"), address, 1 << 10, |_| Duration::from_millis(50)).await,
        EXPIRES,
    )
    .await;
}

/// Starts `count` acquisitions and a release while the server stalls, and cancels them all.
async fn only_the_release_outlives_its_caller(
    store: &impl Store,
    count: usize,
    mut stall: impl AsyncFnMut(bool),
) {
    let held = lease("held");
    must_acquire(store, &held).await;
    // Redis needs the caller to load a script that it does not know yet.
    store.release_one(&lease("other"), None).await.unwrap();

    stall(true).await;
    let leases: Vec<_> = (0..count).map(|n| lease(&format!("gone:{n}"))).collect();
    let mut acquisitions: Vec<_> = leases.iter().map(|lease| Box::pin(store.acquire_one(lease))).collect();
    let mut release = Box::pin(store.release_one(&held, None));
    tokio::task::unconstrained(async {
        let mut context = Context::from_waker(Waker::noop());
        assert!(acquisitions.iter_mut().all(|request| request.as_mut().poll(&mut context).is_pending()));
        assert!(release.as_mut().poll(&mut context).is_pending());
    })
    .await;
    drop((acquisitions, release));

    stall(false).await;
    eventually(async || store.acquire_one(&lease("last")).await).await;
    let released = async {
        while store.inspect("held").await.unwrap().is_some_and(|record| record.state != RecordState::Free) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TTL / 3, released).await.expect("the release was not sent");

    let (mut sent, sample) = (0, 50);
    for lease in leases.iter().step_by(count / sample) {
        sent += usize::from(store.inspect(&lease.key).await.unwrap().is_some());
    }
    assert!(sent < sample / 2, "{sent} of {sample} cancelled acquisitions were sent");
}

fn pause_switch(server: &crate::servers::Server) -> impl AsyncFnMut(bool) {
    async |stalls| if stalls { server.pause() } else { server.resume() }.unwrap()
}

#[tokio::test]
async fn postgres_drops_cancelled_requests() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    only_the_release_outlives_its_caller(&server.store().await, 50, pause_switch(&server.0)).await;
}

#[tokio::test]
async fn mysql_drops_cancelled_requests() {
    let server = super::mysql::server::Server::start(&[]);
    only_the_release_outlives_its_caller(&server.store().await, 50, pause_switch(&server.0)).await;
}

#[tokio::test]
async fn mongodb_drops_cancelled_requests() {
    let server = super::mongodb::server::Server::start();
    only_the_release_outlives_its_caller(&server.store().await, 50, pause_switch(&server.0)).await;
}

#[tokio::test]
async fn redis_drops_cancelled_requests() {
    let server = super::redis::server::Server::start(&[]);
    let stall = async |stalls| if stalls { server.pause() } else { server.resume() };
    only_the_release_outlives_its_caller(&server.store().await, 20_000, stall).await;
}

#[tokio::test]
async fn sqlite_and_a_quorum_drop_cancelled_requests() {
    for nodes in [1, 3] {
        let directory = tempfile::tempdir().unwrap();
        let (mut stores, mut writers) = (Vec::new(), Vec::new());
        for node in 0..nodes {
            let path = directory.path().join(format!("{node}.db"));
            stores.push(SqliteOptions::new().busy_timeout(TTL).open(&path).await.unwrap());
            writers.push(sqlx::SqliteConnection::connect(path.to_str().unwrap()).await.unwrap());
        }
        let stall = async |stalls| {
            for writer in &mut writers {
                writer.execute(if stalls { "begin immediate" } else { "rollback" }).await.unwrap();
            }
        };
        if let [store] = &stores[..] {
            only_the_release_outlives_its_caller(store, 200, stall).await;
        } else {
            let quorum =
                stores.into_iter().fold(QuorumOptions::new().node_timeout(TTL), QuorumOptions::store);
            only_the_release_outlives_its_caller(&quorum.open().unwrap(), 200, stall).await;
        }
    }
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn overloaded_mongodb_rejects_new_locks_and_keeps_held_ones() {
        let server = crate::stores::mongodb::server::Server::start();
        // Creates the collection.
        must_acquire(&server.store().await, &lease("first")).await;
        let url = format!("{}&maxPoolSize=4", server.url());
        // On a busy machine this server completes only a few requests per second.
        assert_overload_loses_no_held_lock(
            &throttled_url(&url, server.0.endpoint.address(), 1 << 16, delay_per_key).await,
            2 * EXPIRES,
        )
        .await;
    }
}

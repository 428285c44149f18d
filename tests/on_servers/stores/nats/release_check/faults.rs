//! Old servers, lost and late requests, and a leader that is cut off.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::lease::RecordState;
use lockattr::store::NatsStore;
use lockattr::store::custom::{Acquired, ListRequest, Store};
use lockattr_runtime::store::StoreExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::TcpStream;

use super::{connect, start};
use crate::servers::nats::{Nats, NatsCluster, request};
use crate::servers::{self, Server};
use crate::stores::common::{error_cause, eventually, lease, must_acquire, permanent_error};

/// A proxy that counts requests, and can intercept a write.
#[derive(Default)]
struct Proxy {
    requests: AtomicUsize,
    /// Closes the client's connection at its next write, instead of forwarding that.
    intercepts: AtomicBool,
    /// That write, and the connection on which it can still be sent.
    intercepted: Mutex<Option<(Vec<u8>, tokio::net::tcp::OwnedWriteHalf)>>,
    /// How many more of a listing's requests go to a consumer that the server does not know.
    unrouted_pulls: AtomicUsize,
}

impl Proxy {
    async fn connect(server: &Server) -> (Arc<Self>, NatsStore) {
        Self::connect_with(server, "").await
    }

    async fn connect_with(server: &Server, parameters: &str) -> (Arc<Self>, NatsStore) {
        let proxy = Arc::new(Self::default());
        let shared = Arc::clone(&proxy);
        let forward = async move |client: TcpStream, server: TcpStream| {
            let (mut requests, mut client) = client.into_split();
            let (mut responses, mut server) = server.into_split();
            let responding = tokio::spawn(async move { copy(&mut responses, &mut client).await });
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = requests.read(&mut buffer).await {
                let text = String::from_utf8_lossy(&buffer[..length]);
                shared.requests.fetch_add(text.matches("PUB $").count(), SeqCst);
                if text.contains("HPUB $KV.") && shared.intercepts.swap(false, SeqCst) {
                    *shared.intercepted.lock().unwrap() = Some((buffer[..length].to_vec(), server));
                    break;
                }
                if text.contains("NEXT.KV_locks.lockattr_") && shared.unrouted_pulls.load(SeqCst) > 0 {
                    shared.unrouted_pulls.fetch_sub(1, SeqCst);
                    server.write_all(text.replace(".lockattr_", ".unrouted_").as_bytes()).await.ok();
                    continue;
                }
                server.write_all(&buffer[..length]).await.ok();
            }
            responding.abort();
        };
        let address = servers::proxy::start(server.endpoint.address(), forward).await.unwrap();
        (proxy, NatsStore::connect(&(server.url_at(address) + parameters)).await.unwrap())
    }
}

fn count_messages(server: SocketAddr) -> u64 {
    super::stream_info(server)["state"]["last_seq"].as_u64().unwrap()
}

#[tokio::test]
async fn fairness_costs_no_request_without_contention() {
    let server = start();
    let (proxy, store) = Proxy::connect_with(&server, "&fair=true").await;
    let locker = lockattr::Locker::new(store);
    let call =
        async |key: &str| locker.lock(key).wait(Duration::from_secs(30)).run(async |_| ()).await.unwrap();

    // A collection in the background can only add requests, so the fewest count.
    let mut fewest = [usize::MAX; 2];
    for key in ["a", "b", "c", "d", "e"] {
        for fewest in &mut fewest {
            proxy.requests.store(0, SeqCst);
            call(key).await;
            *fewest = proxy.requests.load(SeqCst).min(*fewest);
        }
    }
    assert_eq!(fewest, [3, 2]);
}

#[tokio::test]
async fn a_call_awaits_three_requests_for_a_new_key_and_then_two() {
    let server = start();
    let (proxy, store) = Proxy::connect(&server).await;
    let call = async |store: &NatsStore, key: &str| {
        let lease = lease(key);
        must_acquire(store, &lease).await;
        store.release_one(&lease, None).await.unwrap();
    };
    call(&connect(&server).await, "another's").await;
    // Beyond the allowance for skew, the record has an age, but a free one needs none.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    for (key, requests) in [("new", 3), ("new", 2), ("another's", 3)] {
        proxy.requests.store(0, SeqCst);
        call(&store, key).await;
        assert_eq!(proxy.requests.load(SeqCst), requests, "{key}");
    }
}

#[tokio::test]
async fn an_old_server_is_rejected_also_after_a_reconnect() {
    let old = Server::start(Nats::too_old()).unwrap();
    let text = permanent_error(NatsStore::connect(&old.url()).await);
    assert!(
        text.contains("nats-server 2.9.") && text.contains("two holders") && text.contains("2.10.27"),
        "{text}"
    );
    assert!(text.contains("Stop all lockers") && text.contains("to 2.11"), "{text}");
    servers::nats::create_bucket(old.endpoint.address(), "locks", "").unwrap();

    // The store reaches the old server only once the new one is gone.
    let mut new = start();
    let is_open = Arc::new(AtomicBool::new(false));
    let gate = Arc::clone(&is_open);
    let forward = async move |mut client: TcpStream, mut server: TcpStream| {
        gate.load(SeqCst) && tokio::io::copy_bidirectional(&mut client, &mut server).await.is_ok()
    };
    let gated = servers::proxy::start(old.endpoint.address(), forward).await.unwrap();
    let url = format!("nats://{},{gated}/locks?lockattr_migrate=true", new.endpoint.address());
    let store = NatsStore::connect(&url).await.unwrap();
    let job = lease("job");
    must_acquire(&store, &job).await;
    is_open.store(true, SeqCst);
    new.kill().unwrap();
    eventually(async || match store.acquire_one(&lease("other")).await.unwrap_err() {
        error if error_cause(&error).contains("too old") => Ok(()),
        error => Err(error),
    })
    .await;
    store.renew(&job).await.unwrap_err();
    assert_eq!(count_messages(old.endpoint.address()), 0);

    new.restart().unwrap();
    eventually(async || store.inspect("job").await.map(drop)).await;
}

#[tokio::test]
async fn a_write_that_arrives_after_a_reconnect_changes_nothing() {
    let server = start();
    let (proxy, store) = Proxy::connect(&server).await;
    let rival = connect(&server).await;
    for is_held_by_rival in [true, false] {
        let late = lease(&format!("job-{is_held_by_rival}"));
        proxy.intercepts.store(true, SeqCst);
        // The adapter finds that the write has not arrived, and sends it again.
        must_acquire(&store, &late).await;
        store.release_one(&late, None).await.unwrap();
        if is_held_by_rival {
            must_acquire(&rival, &lease(&late.key)).await;
        }
        let messages = count_messages(server.endpoint.address());

        // The server handles a connection's messages in order, so the second shows that the first has arrived.
        let (write, mut connection) = proxy.intercepted.lock().unwrap().take().unwrap();
        connection.write_all(&[&write[..], b"PUB $KV.locks.marker 1\r\nx\r\n"].concat()).await.unwrap();
        while count_messages(server.endpoint.address()) == messages {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let last = request(
            server.endpoint.address(),
            "$JS.API.STREAM.MSG.GET.KV_locks",
            "",
            &format!(r#"{{"seq":{}}}"#, messages + 1),
        );
        assert!(last.unwrap().contains("$KV.locks.marker"), "the late write was applied");
        let state = rival.inspect(&late.key).await.unwrap().unwrap().state;
        assert_eq!(matches!(state, RecordState::Held { .. }), is_held_by_rival);
    }
}

#[tokio::test]
async fn a_listing_waits_briefly_until_its_consumer_is_reachable() {
    let server = start();
    let (proxy, store) = Proxy::connect(&server).await;
    must_acquire(&store, &lease("job")).await;

    proxy.unrouted_pulls.store(1, SeqCst);
    assert_eq!(store.list(ListRequest::new("", None, 10)).await.unwrap().len(), 1);
    assert_eq!(proxy.unrouted_pulls.load(SeqCst), 0);

    proxy.unrouted_pulls.store(100, SeqCst);
    let error = store.list(ListRequest::new("", None, 10)).await.unwrap_err();
    assert!(error_cause(&error).contains("interrupted"), "{error}");
    assert_eq!(100 - proxy.unrouted_pulls.load(SeqCst), 11, "the first pull, and one after each wait");
}

#[tokio::test]
async fn a_write_without_a_response_is_unknown_and_one_that_was_not_sent_is_not() {
    let mut server = start();
    let store = connect(&server).await;
    let job = lease("job");
    must_acquire(&store, &job).await;
    server.pause().unwrap();
    assert!(store.renew(&job).await.unwrap_err().is_unknown());
    server.kill().unwrap();
    eventually(async || match store.renew(&job).await.unwrap_err() {
        error if error.is_unknown() => Err(error),
        _ => Ok(()),
    })
    .await;
    server.restart().unwrap();
    let response = eventually(async || store.acquire_one(&lease("job")).await).await;
    assert!(matches!(response, Acquired::Taken { .. }), "{response:?}");
}

#[tokio::test]
async fn a_new_process_allows_a_second_for_skew() {
    let server = start();
    let holder = connect(&server).await;
    let rival = connect(&server).await;
    let mut crashed = lease("job");
    crashed.ttl = Duration::from_millis(100);
    let started = std::time::Instant::now();
    must_acquire(&holder, &crashed).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let response = rival.acquire_one(&lease("job")).await.unwrap();
    let is_within_allowance = started.elapsed() < Duration::from_millis(1100);
    assert!(!is_within_allowance || matches!(response, Acquired::Taken { .. }), "{response:?}");
}

#[tokio::test]
async fn a_new_process_takes_over_an_expired_lease_at_once() {
    let server = start();
    let early = connect(&server).await;
    let mut crashed = lease("job");
    crashed.ttl = Duration::from_millis(300);
    must_acquire(&connect(&server).await, &crashed).await;
    let mut other = crashed.clone();
    other.key = "other job".into();
    must_acquire(&connect(&server).await, &other).await;
    // The lease, and the allowance for skew. Any store that looked earlier would measure the time itself.
    tokio::time::sleep(Duration::from_millis(1400)).await;
    must_acquire(&connect(&server).await, &lease("job")).await;
    must_acquire(&early, &lease("other job")).await;
}

#[tokio::test]
async fn a_leader_that_is_cut_off_answers_reads_but_grants_nothing() {
    let cluster = tokio::task::spawn_blocking(NatsCluster::start).await.unwrap().unwrap();
    let leader = cluster.leader().unwrap();
    let through = async |node: usize| {
        let url = NatsCluster::url_at([cluster.nodes[node % 3].endpoint.address()].into_iter());
        NatsStore::connect(&url).await.unwrap()
    };
    let stale = through(leader).await;
    let majority = through(leader + 1).await;
    let held = lease("held");
    must_acquire(&stale, &held).await;

    cluster.isolate(Some(leader));
    // Unless the machine stalls for ten seconds, the former leader still believes that it leads.
    let is_answered = stale.inspect("held").await.is_ok();
    let attempt = stale.acquire_one(&lease("free")).await;
    cluster.wait_for_successor(leader).unwrap();
    let granted = lease("free");
    assert!(matches!(
        eventually(async || majority.acquire_one(&granted).await).await,
        Acquired::Granted { .. }
    ));
    assert!(matches!(
        eventually(async || majority.acquire_one(&lease("held")).await).await,
        Acquired::Taken { .. }
    ));
    assert!(attempt.is_err() && is_answered);
    stale.renew(&held).await.unwrap_err();

    // The former leader's write is in its log, and must not replace the majority's.
    cluster.isolate(None);
    cluster.leader().unwrap();
    assert!(matches!(
        eventually(async || stale.acquire_one(&lease("free")).await).await,
        Acquired::Taken { .. }
    ));
    assert!(matches!(
        eventually(async || majority.renew(&granted).await).await,
        lockattr::store::custom::Renewed::Renewed { .. }
    ));
}

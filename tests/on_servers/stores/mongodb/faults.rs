//! A MongoDB server that crashes, hangs, waits for other transactions, or whose clock jumps.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::lease::RecordState;
use lockattr::store::custom::{Acquired, Lease, Owner, Released, Renewed, Store, Wake};
use lockattr::store::{MongoDbStore, StoreError};
use lockattr_runtime::store::StoreExt as _;
use mongodb::Client;
use mongodb::bson::{Document, doc};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::server::Server;
use crate::servers::proxy;
use crate::servers::{self, clock::Clocked, mongodb::MongoDb};
use crate::stores::common::{self, TTL, lease};

#[tokio::test]
async fn grants_outlive_a_crash() {
    let mut server = Server::start();
    let store = server.store().await;
    common::grants_outlive_a_crash(&mut server.0, &store, &["broke", "refused", "writable"]).await;
}

#[tokio::test]
async fn a_server_that_hangs_is_a_store_failure_within_the_wait() {
    let server = Server::start();
    common::a_server_that_hangs_is_a_store_failure_within_the_wait(&server.0, server.store().await).await;
}

#[tokio::test]
async fn a_call_without_a_wait_outlasts_an_election() {
    let server = Server::start();
    let url = server.url().replace("directConnection=true", "replicaSet=rs0");
    let locker = Locker::new(MongoDbStore::connect(&url).await.unwrap());
    locker.lock("job").acquire().await.unwrap().release().await.unwrap();
    let admin = Client::with_uri_str(server.url()).await.unwrap().database("admin");
    // The only member elects itself again after these seconds.
    let step_down = doc! {"replSetStepDown": 3, "secondaryCatchUpPeriodSecs": 0, "force": true};
    admin.run_command(step_down).await.unwrap();
    locker.lock("job").acquire().await.unwrap().release().await.unwrap();
}

/// Starts a proxy to `server`. While `dropping` is true, it forwards writes but drops their responses. When that ends,
/// it closes the affected connections.
async fn response_dropping_proxy(server: SocketAddr, dropping: watch::Receiver<bool>) -> SocketAddr {
    proxy::start(server, |client, server| forward(client, server, dropping)).await.unwrap()
}

async fn forward(client: TcpStream, server: TcpStream, mut dropping: watch::Receiver<bool>) {
    const CHANGE: &[u8] = b"findAndModify";
    let ((mut requests, mut client), (mut responses, mut server)) =
        (client.into_split(), server.into_split());
    let (is_muted, begun) = (AtomicBool::new(false), dropping.clone());

    let forward_requests = async {
        let mut bytes = [0; 4096];
        while let Ok(read @ 1..) = requests.read(&mut bytes).await {
            if *begun.borrow() && bytes[..read].windows(CHANGE.len()).any(|word| word == CHANGE) {
                is_muted.store(true, Ordering::SeqCst);
            }
            server.write_all(&bytes[..read]).await.unwrap();
        }
    };

    let forward_responses = async {
        let mut bytes = [0; 4096];
        while let Ok(read @ 1..) = responses.read(&mut bytes).await {
            if !is_muted.load(Ordering::SeqCst) && client.write_all(&bytes[..read]).await.is_err() {
                return;
            }
        }
    };

    let end = async {
        while !is_muted.load(Ordering::SeqCst) || *dropping.borrow_and_update() {
            if dropping.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    };

    tokio::select! { () = forward_requests => {}, () = forward_responses => {}, () = end => {} }
}

/// Runs `end`, which releases `job`, and drops its response. The driver's retry is rejected with "not primary", as
/// after an election.
async fn with_response_lost_in_election<T: Send + 'static>(
    server: &servers::Server,
    dropping: &watch::Sender<bool>,
    end: impl Future<Output = T> + Send + 'static,
) -> T {
    dropping.send(true).unwrap();
    let response = tokio::spawn(end);
    let store = MongoDbStore::connect(&server.url()).await.unwrap();
    while store.inspect("job").await.unwrap().unwrap().state != RecordState::Free {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let not_primary = doc! {
        "failCommands": ["findAndModify"], "errorCode": 10107, "errorLabels": ["RetryableWriteError"],
    };
    let fail = doc! {"configureFailPoint": "failCommand", "mode": {"times": 1}, "data": not_primary};
    Client::with_uri_str(server.url()).await.unwrap().database("admin").run_command(fail).await.unwrap();
    dropping.send(false).unwrap();
    response.await.unwrap()
}

#[tokio::test]
async fn a_release_whose_response_is_lost_in_an_election_still_reports_released() {
    let server = servers::Server::start(MongoDb::with_faults()).unwrap();
    let (dropping, is_dropping) = watch::channel(false);
    let address = response_dropping_proxy(server.endpoint.address(), is_dropping).await;
    let store = MongoDbStore::connect(&format!("mongodb://{address}/?directConnection=true")).await.unwrap();
    let job = lease("job");
    common::must_acquire(&store, &job).await;
    let (releaser, to_release) = (store.clone(), job.clone());
    let response = with_response_lost_in_election(&server, &dropping, async move {
        releaser.release_one(&to_release, None).await
    })
    .await;
    assert_eq!(response.unwrap(), Released::Released);

    let token = common::must_acquire(&store, &lease("job")).await;
    let response =
        with_response_lost_in_election(
            &server,
            &dropping,
            async move { store.force_release("job", token).await },
        )
        .await;
    assert!(response.as_ref().is_err_and(StoreError::is_unknown), "{response:?}");
}

/// Starts a proxy to `server` that closes new connections at once while `max` are open, as MongoDB does.
async fn connection_limiting_proxy(server: SocketAddr, max: usize) -> SocketAddr {
    let permits = Arc::new(Semaphore::new(max));
    let forward = |mut client: TcpStream, mut server: TcpStream| async move {
        if let Ok(_permit) = permits.try_acquire() {
            let _ = copy_bidirectional(&mut client, &mut server).await;
        }
    };
    proxy::start(server, forward).await.unwrap()
}

#[tokio::test]
async fn renewal_and_release_work_at_the_connection_limit() {
    let server = Server::start();
    // The driver uses two connections to monitor the server.
    let address = connection_limiting_proxy(server.0.endpoint.address(), 3).await;
    let store = MongoDbStore::connect(&format!("mongodb://{address}/?directConnection=true")).await.unwrap();
    common::one_connection_is_enough(&store, 2).await;
}

/// Changes the document in another transaction, which keeps it locked until the session is dropped or ended.
async fn lock_in_other_transaction(server: &Server) -> mongodb::ClientSession {
    let client = Client::with_uri_str(server.url()).await.unwrap();
    let mut session = client.start_session().await.unwrap();
    session.start_transaction().await.unwrap();
    let records = client.database("lockattr").collection::<Document>("lockattr_lock");
    records
        .update_one(doc! {"_id": "job"}, doc! {"$set": {"held_up": true}})
        .session(&mut session)
        .await
        .unwrap();
    session
}

async fn wait_for_blocked_request(client: &Client) {
    let admin = client.database("admin");
    let blocked = doc! {"currentOp": 1, "active": true, "ns": {"$regex": "^lockattr"}, "microsecs_running": {"$gt": 200_000}};
    while admin.run_command(blocked.clone()).await.unwrap().get_array("inprog").unwrap().is_empty() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_document_locked_by_another_transaction_is_an_error_not_busy() {
    let server = Server::start();
    let store = server.store().await;
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    store.release_one(&job, None).await.unwrap();
    let mut session = lock_in_other_transaction(&server).await;
    let started = Instant::now();
    let error = store.acquire_one(&lease("job")).await.unwrap_err();
    // The server lets the other transaction run for a minute.
    assert!(started.elapsed() < Duration::from_secs(30), "{error:?} after {:?}", started.elapsed());
    session.abort_transaction().await.unwrap();
    let response = store.acquire_one(&lease("job")).await;
    assert!(matches!(response, Ok(Acquired::Granted { .. })), "{response:?}");
}

#[tokio::test]
async fn a_release_does_not_overtake_a_cancelled_acquisition() {
    let server = Server::start();
    let store = server.store().await;
    let first = lease("job");
    store.acquire_one(&first).await.unwrap();
    store.release_one(&first, None).await.unwrap();
    let mut session = lock_in_other_transaction(&server).await;
    let job = lease("job");
    common::cancel_acquisition(&store, &job, wait_for_blocked_request(&session.client())).await;
    let release = {
        let (store, job) = (store.clone(), job.clone());
        tokio::spawn(async move { store.release_one(&job, None).await })
    };
    tokio::time::sleep(Duration::from_millis(300)).await;
    session.abort_transaction().await.unwrap();
    assert_eq!(release.await.unwrap().unwrap(), Released::Released);
    assert_eq!(store.inspect("job").await.unwrap().unwrap().state, RecordState::Free);
}

#[tokio::test]
async fn a_renewal_does_not_wait_for_acquisitions() {
    let server = Server::start();
    let store = server.store().await;
    let (job, held) = (lease("job"), lease("held"));
    store.acquire_one(&job).await.unwrap();
    store.release_one(&job, None).await.unwrap();
    store.acquire_one(&held).await.unwrap();
    let mut session = lock_in_other_transaction(&server).await;
    // These are more requests than may be in flight at once.
    let mut acquisitions = JoinSet::new();
    for _ in 0..20 {
        let store = store.clone();
        acquisitions.spawn(async move { store.acquire_one(&lease("job")).await });
    }
    wait_for_blocked_request(&session.client()).await;
    assert!(matches!(store.renew(&held).await, Ok(Renewed::Renewed { .. })));
    assert_eq!(store.release_one(&held, None).await.unwrap(), Released::Released);
    assert!(acquisitions.try_join_next().is_none(), "an acquisition has ended first");
    session.abort_transaction().await.unwrap();
}

/// The server needs about a tenth of a second for each document, so one batch of all these renewals would exceed its
/// time limit.
#[tokio::test]
async fn many_renewals_succeed_on_a_server_that_is_slow_for_each_document() {
    let server = servers::Server::start(MongoDb::with_faults()).unwrap();
    let store = MongoDbStore::connect(&server.url()).await.unwrap();
    let leases: Vec<_> = (0..128).map(|key| lease(&key.to_string())).collect();
    for lease in &leases {
        common::must_acquire(&store, lease).await;
    }
    // Make a query yield after each of its steps, and sleep whenever it yields.
    let admin = Client::with_uri_str(server.url()).await.unwrap().database("admin");
    admin.run_command(doc! {"setParameter": 1, "internalQueryExecYieldIterations": 1}).await.unwrap();
    let data = doc! {"waitForMillis": 30, "namespace": "lockattr.lockattr_lock"};
    let sleep_on_yield =
        doc! {"configureFailPoint": "setYieldAllLocksWait", "mode": "alwaysOn", "data": data};
    admin.run_command(sleep_on_yield).await.unwrap();

    let started = Instant::now();
    let renewals = leases.into_iter().map(|lease| {
        let store = store.clone();
        async move { store.renew(&lease).await }
    });
    for response in renewals.collect::<JoinSet<_>>().join_all().await {
        assert!(matches!(response, Ok(Renewed::Renewed { .. })), "{response:?}");
    }
    assert!(started.elapsed() > Duration::from_millis(500), "the failpoint had no effect");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn clock_steps_have_a_bounded_effect() {
    let directory = tempfile::tempdir().unwrap();
    let (program, mut clock) = Clocked::new(MongoDb::for_clock_changes(), directory.path()).unwrap();
    let server = servers::Server::start(program).unwrap();
    let store = MongoDbStore::connect(&server.url()).await.unwrap();
    common::clock_steps_have_a_bounded_effect(&store, &mut clock).await;
}

/// A queued operation that another one overtakes carries the earlier timestamp. It must not mistake that for a backward
/// clock step, because the other holder relies on its full lease.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_small_backward_clock_step_shortens_no_lease() {
    let directory = tempfile::tempdir().unwrap();
    let (program, mut clock) = Clocked::new(MongoDb::for_clock_changes(), directory.path()).unwrap();
    let server = servers::Server::start(program).unwrap();
    let store = MongoDbStore::connect(&server.url()).await.unwrap();
    let short = Duration::from_secs(2);
    let first = Lease::new("job", Owner::random(), short);
    let sent = Instant::now();
    store.acquire_one(&first).await.unwrap();
    let granted = Instant::now();
    clock.back(Duration::from_secs(1)).unwrap();
    let next = Lease::new("job", Owner::random(), short);
    let mut age = Duration::ZERO;
    while let Acquired::Taken { .. } = store.acquire_one(&next).await.unwrap() {
        assert!(age < short + Duration::from_secs(2), "it was still held after {age:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
        age = granted.elapsed();
    }
    assert!(sent.elapsed() >= short, "it was granted again after {:?}", sent.elapsed());
}

#[tokio::test]
async fn waiters_are_notified_again_after_the_server_died() {
    let mut server = Server::start();
    let url = format!("{}&lockattr_notify=true", server.url());
    let mut watch = MongoDbStore::connect(&url).await.unwrap().watch().unwrap();
    for key in ["before", "after"] {
        let store = MongoDbStore::connect(&url).await.unwrap();
        let freed = Wake::Freed(key.into());
        let notified = async {
            loop {
                // At first the watch may not be listening yet.
                let job = lease(key);
                store.acquire_one(&job).await.unwrap();
                store.release_one(&job, None).await.unwrap();
                let notified = async { while watch.next().await.as_ref() != Some(&freed) {} };
                if tokio::time::timeout(Duration::from_secs(1), notified).await.is_ok() {
                    return;
                }
            }
        };
        tokio::time::timeout(TTL, notified).await.unwrap();
        server.0.kill().unwrap();
        server.0.restart().unwrap();
    }
}

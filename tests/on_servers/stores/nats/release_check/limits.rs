//! The limits of a bucket, an account and a server.

use std::time::Duration;

use lockattr::store::custom::{ListRequest, Store};
use lockattr::store::{NatsOptions, NatsStore};
use lockattr::{LockError, Locker, distributed_lock};
use lockattr_runtime::store::StoreExt as _;

use super::clock::ShiftedServer;
use super::{connect, start, stream_info};
use crate::servers::Server;
use crate::servers::nats::{Nats, create_bucket};
use crate::stores::common::{lease, must_acquire, permanent_error, retryable_error};

const WAIT: Duration = Duration::from_secs(30);

fn server_with_account(limits: &str) -> Server {
    let account = format!("A {{ users: [{{ user: app, password: x }}], jetstream {{ {limits} }} }}");
    Server::start(Nats::with(&format!("no_auth_user: app\naccounts {{ {account} }}"))).unwrap()
}

#[tokio::test]
async fn an_account_that_requires_a_size_limit_gets_one() {
    let server = server_with_account("max_file: 1M, max_bytes_required: true");
    let missing = permanent_error(NatsStore::connect(&server.url().replace("true", "false")).await);
    assert!(missing.contains("`max_bytes=`"), "{missing}");
    let text = permanent_error(NatsStore::connect(&server.url()).await);
    assert!(text.contains("set `max_bytes=`"), "{text}");
    // Another stream may give its storage back.
    let text = retryable_error(NatsStore::connect(&(server.url() + "&max_bytes=2000000")).await);
    assert!(text.contains("lower `max_bytes=`"), "{text}");

    let store =
        NatsOptions::new().max_bytes(1024).connect(&(server.url() + "&max_bytes=500000")).await.unwrap();
    must_acquire(&store, &lease("job")).await;
    assert_eq!(stream_info(server.endpoint.address())["config"]["max_bytes"], 500_000);

    NatsOptions::new().max_bytes(1024).connect(&server.url()).await.unwrap();
    assert_eq!(stream_info(server.endpoint.address())["config"]["max_bytes"], 500_000);
}

#[tokio::test]
async fn a_listing_stays_within_the_servers_batch_limit() {
    for batch in [1, 3, 4] {
        let limits = format!("limits {{ max_request_batch: {batch} }}");
        let server = Server::start(Nats::default().jetstream(&limits)).unwrap();
        let store = connect(&server).await;
        for n in 0..8 {
            let lease = lease(&format!("order:{n}"));
            must_acquire(&store, &lease).await;
            if n > 1 {
                store.release_one(&lease, None).await.unwrap();
            }
        }

        assert_eq!(store.list(ListRequest::new("", None, 100)).await.unwrap().len(), 2, "{batch}");
        assert_eq!(store.collect(Duration::ZERO, 100).await.unwrap(), 6, "{batch}");
    }
}

async fn a_fresh_locker_makes_room(server: &Server) {
    let shifted = ShiftedServer::start(server).await;
    let url = server.url_at(shifted.address);
    let records = || stream_info(server.endpoint.address())["state"]["messages"].as_u64().unwrap();
    let call = async |locker: &Locker, key: &str, wait: Duration| {
        locker.lock(key).wait(wait).run(async |_| ()).await
    };

    let first = Locker::connect(&url).await.unwrap();
    let mut keys = (0..1000).map(|n| format!("order:{n}"));
    let error = loop {
        if let Err(error) = call(&first, &keys.next().unwrap(), Duration::ZERO).await {
            break error;
        }
    };
    assert!(matches!(error, LockError::Store { .. }) && error.is_retryable(), "{error:?}");

    // No record is past its retention, and this locker has had its collection.
    let full = records();
    call(&first, &"early".repeat(40), Duration::from_secs(2)).await.unwrap_err();
    shifted.forward(8 * 24 * 60);
    call(&first, &"again".repeat(40), Duration::from_secs(2)).await.unwrap_err();
    // Undoing a failed attempt may still add a smaller record.
    assert!(records() >= full);

    call(&Locker::connect(&url).await.unwrap(), &"fresh".repeat(40), WAIT).await.unwrap();
}

#[tokio::test]
async fn a_full_bucket_recovers() {
    for limit in [r#","max_bytes":20000"#, r#","max_msgs":50"#] {
        let server = start();
        create_bucket(server.endpoint.address(), "locks", limit).unwrap();
        a_fresh_locker_makes_room(&server).await;
    }
}

#[tokio::test]
async fn a_full_account_recovers() {
    a_fresh_locker_makes_room(&server_with_account("max_file: 20K")).await;
}

#[distributed_lock(key = "order:{id}", wait = wait, locker = locker)]
async fn pay(locker: &Locker, id: &str, wait: Duration) -> Result<(), LockError> {
    Ok(())
}

#[tokio::test]
async fn a_nightly_batch_makes_room_by_removing_the_last_ones_keys() {
    for (server, limit) in [(start(), "&max_bytes=20000"), (server_with_account("max_file: 20K"), "")] {
        let shifted = ShiftedServer::start(&server).await;
        // Without the proxy, this locker's own collection never sees the next day.
        let first = Locker::connect(&(server.url() + limit)).await.unwrap();
        first.lock("kept").run(async |_| ()).await.unwrap();
        let mut ids = (0..1000).map(|n| n.to_string());
        while pay(&first, &ids.next().unwrap(), Duration::ZERO).await.is_ok() {}

        shifted.forward(24 * 60);
        let store = NatsStore::connect(&server.url_at(shifted.address)).await.unwrap();
        let next = Locker::new(store.clone());
        for n in 0..5 {
            pay(&next, &format!("{n:0200}"), WAIT).await.unwrap();
        }
        assert!(store.inspect("kept").await.unwrap().is_some());
    }
}

#[tokio::test]
async fn only_the_scan_after_a_rejected_write_reads_the_whole_bucket() {
    let server = start();
    create_bucket(server.endpoint.address(), "locks", r#","max_msgs":2"#).unwrap();
    let shifted = ShiftedServer::start(&server).await;
    shifted.forward(24 * 60);
    let tomorrow = NatsStore::connect(&server.url_at(shifted.address)).await.unwrap();
    let today = Locker::new(connect(&server).await);

    pay(&today, "first", WAIT).await.unwrap();
    must_acquire(&tomorrow, &lease("last room")).await;
    tomorrow.acquire_one(&lease("no room")).await.unwrap_err();
    assert_eq!(tomorrow.collect(tomorrow.info().retention, 100).await.unwrap(), 1);

    pay(&today, "second", WAIT).await.unwrap();
    assert_eq!(tomorrow.collect(tomorrow.info().retention, 100).await.unwrap(), 0);
}

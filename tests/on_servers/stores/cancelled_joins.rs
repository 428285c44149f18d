//! Calls on a distant semaphore are dropped at every point of their combined steps.

use std::time::Duration;

use lockattr::Locker;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::servers::{self, Program, Server, proxy};

const WAIT: Duration = Duration::from_secs(60);

async fn assert_no_permit_leaks(program: impl Program + 'static) {
    let server = Server::start(program).unwrap();
    let address = proxy::with_latency(server.endpoint.address(), Duration::from_millis(20)).await.unwrap();
    let locker = Locker::connect(&server.url_at(address)).await.unwrap();
    // A leaked permit would outlast the test.
    let permit = |key: &str| locker.lock(key).permits(200).expires(60 * WAIT).wait(WAIT);

    // No read completes meanwhile, so this join is cancelled before its write.
    server.pause().unwrap();
    timeout(Duration::from_millis(100), permit("unsent").acquire()).await.unwrap_err();
    sleep(Duration::from_secs(1)).await;
    server.resume().unwrap();

    let mut calls = JoinSet::new();
    for n in 0..150 {
        let limit = if n % 5 == 0 { WAIT } else { Duration::from_millis(n * 7 % 100) };
        let call = timeout(limit, permit("k").acquire());
        calls.spawn(async move { call.await.map(|guard| drop(guard.unwrap())).is_ok() });
        sleep(Duration::from_millis(5)).await;
    }
    let granted = calls.join_all().await.into_iter().filter(|is_granted| *is_granted).count();
    assert!((30..150).contains(&granted), "{granted}");

    let rival = Locker::connect(&server.url()).await.unwrap();
    drop(rival.lock("k").wait(WAIT).await.unwrap());
    assert!(rival.inspect("unsent").await.unwrap().is_none());
}

#[tokio::test]
async fn no_permit_leaks_on_nats() {
    assert_no_permit_leaks(servers::nats::Nats::default()).await;
}

#[tokio::test]
async fn no_permit_leaks_on_s3() {
    assert_no_permit_leaks(servers::s3::S3::Minio).await;
}

#[tokio::test]
async fn no_permit_leaks_on_dynamodb() {
    assert_no_permit_leaks(servers::dynamodb::Dynoxide).await;
}

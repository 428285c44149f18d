//! The web services guide's shutdown, in a child process, since it takes a signal and closes every locker.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use axum::body::Body;
use futures_util::stream;
use lockattr::Locker;
use rustix::process::{Signal, getpid, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::children::ChildProcess;

include!("guide.rs");

const VARIABLE: &str = "LOCKATTR_TEST_SERVICE_URL";

#[tokio::test]
async fn the_service_stops_and_releases_although_a_stream_is_open() {
    if let Ok(url) = std::env::var(VARIABLE) {
        return run_service(&url).await;
    }
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}/locks.db", directory.path().display());
    let test = "graceful_shutdown::the_service_stops_and_releases_although_a_stream_is_open";
    assert!(ChildProcess::start(test, VARIABLE, &url).0.wait().unwrap().success());
    let locker = Locker::connect(&url).await.unwrap();
    assert!(locker.inspect("leader").await.unwrap().is_some(), "the child never took the lock");
    locker.lock("leader").run(async |_| ()).await.unwrap();
}

static IS_PAYING: tokio::sync::Notify = tokio::sync::Notify::const_new();
static HAS_RESPONDED: AtomicBool = AtomicBool::new(false);

/// Holds a lock until the drain is over, and has more to do after the release.
async fn pay(locker: Locker) {
    let pause = Duration::from_millis(200);
    let guard = locker.lock("order").await.unwrap();
    IS_PAYING.notify_one();
    while !matches!(locker.lock("probe").await, Err(lockattr::LockError::ShuttingDown { .. })) {
        tokio::time::sleep(pause).await;
    }
    drop(guard);

    tokio::time::sleep(pause).await;
    HAS_RESPONDED.store(true, SeqCst);
}

async fn run_service(url: &str) {
    let locker = Locker::connect(url).await.unwrap();
    let _leadership = locker.lock("leader").campaign();
    let events = async || Body::from_stream(stream::pending::<std::io::Result<String>>());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let mut payer = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let payments = locker.clone();
    let routes = axum::routing::get(events).post(move || pay(payments));
    let server =
        tokio::spawn(serve(listener, axum::Router::new().route("/", routes), watch::Sender::new(())));
    payer.write_all(b"POST / HTTP/1.0\r\n\r\n").await.unwrap();
    IS_PAYING.notified().await;
    client.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    client.read_u8().await.unwrap();
    kill_process(getpid(), Signal::TERM).unwrap();
    // Kubernetes kills a pod after 30 seconds.
    tokio::time::timeout(Duration::from_secs(30), server).await.unwrap().unwrap().unwrap();
    assert!(HAS_RESPONDED.load(SeqCst), "the exit would drop the payment's response");
    assert!(locker.lock("late").acquire().await.is_err());
}

//! The guide's shutdown meets a request whose client has left. It runs in a child process, since it takes a signal.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use axum::routing::post;
use rustix::process::{Signal, getpid, kill_process};

use super::{Order, Shared, disconnect_after_charge, spawn_requests, with_drop_report};
use crate::children::ChildProcess;

include!("../../../it/graceful_shutdown/guide.rs");

const VARIABLE: &str = "LOCKATTR_TEST_IS_SERVICE";

/// Holds no lock when the signal arrives, so `lockattr::shutdown` would not wait for it.
async fn check_out(order: Shared) {
    order.charged.set(()).unwrap();
    order.dropped.wait().await;
    kill_process(getpid(), Signal::TERM).unwrap();

    // A server that waits only for its connections ends meanwhile.
    tokio::time::sleep(Duration::from_millis(500)).await;
    order.confirmed.set(()).unwrap();
    order.pay().await.unwrap();
}

#[tokio::test]
async fn the_drain_waits_for_a_request_without_a_client() {
    if std::env::var_os(VARIABLE).is_none() {
        let test = "recipes::disconnect::shutdown::the_drain_waits_for_a_request_without_a_client";
        assert!(ChildProcess::start(test, VARIABLE, "1").0.wait().unwrap().success());
        return;
    }

    let _locks = lockattr::testing::isolate();
    let order = Arc::<Order>::default();
    let running = watch::Sender::new(());
    let app = axum::Router::new().route("/", post(check_out)).with_state(Arc::clone(&order));
    let app = with_drop_report(spawn_requests(app, running.clone()), &order);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(serve(listener, app, running));

    disconnect_after_charge(address, "/", &order).await;
    server.await.unwrap().unwrap();
    assert!(order.is_paid.load(SeqCst), "the exit would cancel the request");
}

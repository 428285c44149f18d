//! The worker of `examples/shards.rs` outlasts a password's rotation, but leaves if it cannot list its peers.

#[allow(dead_code, reason = "only the worker is tested")]
#[path = "../../../examples/shards.rs"]
mod example;

use std::time::Duration;

use lockattr::{LockError, Locker};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::stores::redis::server::Server;

const HANG_GUARD: Duration = Duration::from_secs(45);

type Worker = JoinHandle<Result<(), LockError>>;

/// Starts a worker with a Redis user of the same name.
async fn start_worker(server: &Server, name: &'static str, commands: &str) -> Worker {
    server.execute(&["ACL", "SETUSER", name, "on", ">first", "~*", "&*", "+@all", commands]);
    let locker = Locker::connect(&server.url_as(name, "first")).await.unwrap();
    tokio::spawn(example::run_worker(locker, name))
}

async fn wait_until(what: &str, condition: impl AsyncFn() -> bool) {
    let polled = async {
        while !condition().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(HANG_GUARD, polled).await.expect(what);
}

async fn wait_for_held_keys(admin: &Locker, prefix: &str, count: usize) {
    wait_until(prefix, async || admin.list(prefix, None, 1000).await.unwrap().len() == count).await;
}

async fn assert_leaves(worker: Worker) {
    let error = timeout(HANG_GUARD, worker).await.unwrap().unwrap().unwrap_err();
    assert!(!error.is_retryable(), "{error}");
}

#[tokio::test]
async fn a_worker_outlasts_a_wrong_password() {
    let server = Server::start(&[]);
    let admin = Locker::connect(&server.url()).await.unwrap();
    // The worker is still campaigning for this shard when its password fails.
    let last = admin.lock("shard:0").await.unwrap();
    let worker = start_worker(&server, "a", "+scan").await;
    wait_for_held_keys(&admin, "shard:", 64).await;

    server.execute(&["ACL", "SETUSER", "a", "resetpass", ">second"]);
    server.execute(&["CLIENT", "KILL", "USER", "a"]);
    sleep(Duration::from_secs(5)).await;
    server.execute(&["ACL", "SETUSER", "a", ">first"]);

    last.release().await.unwrap();
    wait_for_held_keys(&admin, "shard:", 64).await;
    assert!(!worker.is_finished(), "{:?}", worker.await);
}

#[tokio::test]
async fn a_worker_that_has_never_listed_leaves_its_shards_to_the_others() {
    let server = Server::start(&[]);
    let admin = Locker::connect(&server.url()).await.unwrap();
    let healthy = start_worker(&server, "a", "+scan").await;
    wait_for_held_keys(&admin, "shard:", 64).await;

    assert_leaves(start_worker(&server, "b", "-scan").await).await;

    wait_for_held_keys(&admin, "worker:", 1).await;
    wait_for_held_keys(&admin, "shard:", 64).await;
    assert!(!healthy.is_finished(), "{:?}", healthy.await);
}

#[tokio::test]
async fn a_worker_that_can_no_longer_list_leaves_after_its_grace_period() {
    let server = Server::start(&[]);
    let admin = Locker::connect(&server.url()).await.unwrap();
    let worker = start_worker(&server, "a", "+scan").await;
    wait_for_held_keys(&admin, "shard:", 64).await;

    server.execute(&["ACL", "SETUSER", "a", "-scan"]);
    wait_until("a denied listing", async || {
        server.execute(&["ACL", "LOG"]) != redis::Value::Array(Vec::new())
    })
    .await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();

    assert_leaves(worker).await;
    wait_for_held_keys(&admin, "", 0).await;
}

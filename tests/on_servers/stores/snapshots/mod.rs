//! Processes that are restored from one snapshot of an idle locker exclude each other.
//!
//! To imitate that, all get the same random bytes until they are "restored", and their connections are then dead.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use lockattr::Locker;
use tokio::sync::watch;

use crate::children::{ChildProcess, wait_for_file, write_file};
use crate::servers::nats::Nats;
use crate::servers::redis::Redis;
use crate::servers::{Server, proxy};

const COPIES: usize = 4;
const CALLS: usize = 4;
const WAIT: Duration = Duration::from_secs(60);
const URL_VAR: &str = "LOCKATTR_TEST_SNAPSHOT_URL";
const RESTORED_VAR: &str = "LOCKATTR_TEST_RESTORED";

#[derive(Clone, Copy, PartialEq)]
enum OldConnections {
    Closed,
    /// The process notices nothing until it sends its first request.
    ResetOnUse,
}

async fn run_copy(url: &str, directory: &Path) {
    let locker = Locker::connect(url).await.unwrap();
    // A locker subscribes once a call has waited.
    let key = format!("warm-up:{}", std::process::id());
    let guard = locker.lock(&key).acquire().await.unwrap();
    tokio::spawn(locker.lock(&key).wait(Duration::from_millis(200)).acquire()).await.unwrap().unwrap_err();
    guard.release().await.unwrap();
    write_file(directory, &format!("ready{}", std::process::id()), "");
    wait_for_file(directory, "start").await;

    let holder = directory.join("holder");
    for _ in 0..CALLS {
        let guard = locker.lock("order").wait(WAIT).acquire().await.unwrap();
        fs::create_dir(&holder).expect("there is no other holder");
        tokio::time::sleep(Duration::from_millis(100)).await;
        fs::remove_dir(&holder).unwrap();
        guard.release().await.unwrap();
    }
}

fn build_shim(directory: &Path) -> PathBuf {
    let source = directory.join("random.c");
    let shim = directory.join("random.so");
    fs::write(&source, include_str!("random.c")).unwrap();
    assert!(
        Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&shim, &source])
            .status()
            .unwrap()
            .success()
    );
    shim
}

async fn copies_exclude_each_other(test: &str, start: fn() -> Server, old: OldConnections) {
    if let (Ok(url), Some(restored)) = (std::env::var(URL_VAR), std::env::var_os(RESTORED_VAR)) {
        return run_copy(&url, Path::new(&restored).parent().unwrap()).await;
    }

    let server = start();
    let (restore, mut is_restored) = watch::channel(false);
    let forward = move |mut client: tokio::net::TcpStream, mut server| async move {
        let is_old = !*is_restored.borrow();
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut client, &mut server) => return,
            _ = is_restored.wait_for(|is_restored| *is_restored && is_old) => drop(server),
        }
        if old == OldConnections::ResetOnUse {
            client.peek(&mut [0]).await.ok();
        }
    };
    let url = server.url_at(proxy::start(server.endpoint.address(), forward).await.unwrap());

    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let shim = build_shim(directory);
    let mut copies = Vec::new();
    // One at a time, since they would accept each other's responses even before the snapshot.
    for _ in 0..COPIES {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", &format!("stores::snapshots::{test}"), "--nocapture"]).stdout(Stdio::null());
        command.env("LD_PRELOAD", &shim).env(URL_VAR, &url).env(RESTORED_VAR, directory.join("restored"));
        let copy = ChildProcess(command.spawn().unwrap());
        wait_for_file(directory, &format!("ready{}", copy.0.id())).await;
        copies.push(copy);
    }

    write_file(directory, "restored", "");
    restore.send_replace(true);
    tokio::task::yield_now().await;
    write_file(directory, "start", "");
    for mut copy in copies {
        assert!(tokio::task::spawn_blocking(move || copy.0.wait()).await.unwrap().unwrap().success());
    }
}

fn redis() -> Server {
    Server::start(Redis::default()).unwrap()
}

#[tokio::test]
async fn on_redis() {
    copies_exclude_each_other("on_redis", redis, OldConnections::Closed).await;
}

#[tokio::test]
async fn on_redis_after_a_request_on_the_dead_connection() {
    let test = "on_redis_after_a_request_on_the_dead_connection";
    copies_exclude_each_other(test, redis, OldConnections::ResetOnUse).await;
}

#[tokio::test]
async fn on_nats() {
    copies_exclude_each_other("on_nats", || Server::start(Nats::default()).unwrap(), OldConnections::Closed)
        .await;
}

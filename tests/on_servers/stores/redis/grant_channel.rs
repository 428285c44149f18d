//! The channel for a process's queue grants, across reconnects.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockattr::store::RedisStore;
use lockattr::store::custom::{Acquired, Moment, Store, Waiting, Wake};
use lockattr_runtime::store::StoreExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::server::{Server, lease};
use crate::servers::proxy;
use crate::stores::common::{TTL, eventually, must_acquire, wait_for_wake};

fn channels(server: &Server) -> Vec<String> {
    server.query(&["PUBSUB", "CHANNELS", "lockattr:turn:*"])
}

async fn wait_until(is_done: impl Fn() -> bool) {
    let poll = async {
        while !is_done() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TTL, poll).await.unwrap();
}

#[tokio::test]
async fn an_idle_store_takes_a_new_channel_when_it_reconnects() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let mut watch = store.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    let granted = store.join(&lease("job"), Waiting::new(watch.number(), Moment::now(), TTL)).await.unwrap();
    assert!(matches!(granted, Acquired::Granted { .. }), "{granted:?}");
    let [before] = channels(&server).try_into().unwrap();

    server.execute(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    wait_for_wake(&mut watch, &Wake::Missed).await;
    assert_ne!(channels(&server).pop().unwrap(), before);
}

/// Once `is_armed`, keeps the next request back and closes only the client's side. Returns the server's side, and that
/// request.
async fn forward_until_half_open(
    mut client: TcpStream,
    mut server: TcpStream,
    is_armed: &AtomicBool,
) -> Option<(TcpStream, Vec<u8>)> {
    let mut request = vec![0; 65536];
    let mut response = vec![0; 65536];
    loop {
        tokio::select! {
            Ok(length @ 1..) = client.read(&mut request) => {
                let request = &request[..length];
                if request.windows(7).any(|word| word == b"EVALSHA") && is_armed.swap(false, Ordering::SeqCst) {
                    return Some((server, request.to_vec()));
                }
                server.write_all(request).await.ok()?;
            }
            Ok(length @ 1..) = server.read(&mut response) => client.write_all(&response[..length]).await.ok()?,
            else => return None,
        }
    }
}

/// The server still counts the old connection as a subscriber, so it grants the key to the waiter that has gone.
#[tokio::test]
async fn the_late_grant_to_a_cancelled_waiter_is_released_after_a_half_open_reconnect() {
    let server = Server::start_with_port(&[]);
    let is_armed = Arc::new(AtomicBool::new(false));
    let (sender, mut half_open) = mpsc::unbounded_channel();
    let arm = Arc::clone(&is_armed);
    let forward = move |client, server| async move {
        forward_until_half_open(client, server, &is_armed).await.map(|rest| sender.send(rest))
    };
    let address = proxy::start(([127, 0, 0, 1], server.port()).into(), forward).await.unwrap();

    let holder = server.store().await;
    let job = lease("job");
    must_acquire(&holder, &job).await;
    let store = RedisStore::connect(&format!("redis://{address}")).await.unwrap();
    let mut watch = store.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    let waiting = Waiting::new(watch.number(), Moment::now(), TTL);
    // This loads the script.
    store.join(&lease("other"), waiting).await.unwrap();

    let waiter = lease("job");
    arm.store(true, Ordering::SeqCst);
    store.join(&waiter, waiting).await.unwrap_err();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    eventually(async || store.release_one(&waiter, None).await).await;
    drop(watch);

    let (mut old_connection, request) = half_open.recv().await.unwrap();
    old_connection.write_all(&request).await.unwrap();
    let field = |name| server.query::<Option<String>>(&["HGET", &job.key, name]).unwrap_or_default();
    let owner = waiter.owner.as_uuid().simple().to_string();
    wait_until(|| field("queue").contains(&owner)).await;

    holder.release_one(&job, None).await.unwrap();
    assert_eq!(field("owner"), owner);
    // A released record has a negative expiry.
    timeout(TTL / 2, wait_until(|| field("expires").starts_with('-'))).await.expect("the grant is stranded");
    must_acquire(&holder, &lease("job")).await;
}

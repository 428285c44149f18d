//! The conformance suite on a real S3 server. Every URL has a loopback endpoint and made-up keys.

pub(super) mod gateway;

mod release_check {
    mod costs;
    mod errors;

    use super::*;
}

use std::net::SocketAddr;
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::S3Store;
use lockattr::store::custom::Store;
use lockattr_runtime::store::StoreExt as _;

use super::common::{lease, must_acquire};
use crate::servers::Server;
use crate::servers::s3::{S3, request, url};

pub(super) fn server() -> SocketAddr {
    Server::shared("s3", || Box::new(S3::selected())).unwrap().address()
}

async fn open_store(name: String) -> S3Store {
    S3Store::connect(&url(server(), &format!("locks/{name}"))).await.unwrap()
}

lockattr::conformance! {
    name: suite,
    open: open_store,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "a request changes one object",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: "waiters poll",
        one_step: yes,
        queue: "waiters poll",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: "it has no waitlist",
        recent_runs: yes,
    }
}

#[tokio::test]
async fn any_key_is_a_lock_of_its_own() {
    let locker = Locker::new(open_store("x".repeat(250)).await).prefix(&"é".repeat(64)).unwrap();
    let long = "é".repeat(127);
    let mut keys =
        [".", "..", "../probe", "/", "a", "A", "a/", "a//b", "a.lock", "%61", "!61", "a b+?#&<\\", &long];
    keys.sort_unstable();
    for locker in [locker, Locker::new(open_store("names".to_owned()).await)] {
        let _guard = locker.lock_many(keys).acquire().await.unwrap();
        let listed = locker.list("", None, 100).await.unwrap();
        assert_eq!(listed.iter().map(|record| &*record.key).collect::<Vec<_>>(), keys);
    }
}

#[tokio::test]
async fn other_objects_are_never_changed() {
    let paths = ["k", "k.lock", "lockattr/notes.txt", "lockattr/taken.lock"]
        .map(|name| format!("locks/foreign/{name}"));
    for path in &paths {
        request(server(), "PUT", path, "precious").unwrap();
    }
    let (store, held) = (open_store("foreign".to_owned()).await, lease("k"));
    must_acquire(&store, &held).await;
    store.release_one(&held, None).await.unwrap();
    store.acquire_one(&lease("taken")).await.unwrap_err();
    assert_eq!(store.collect(Duration::ZERO, 10).await.unwrap(), 1);
    assert_eq!(paths.map(|path| request(server(), "GET", &path, "").unwrap()), ["precious"; 4]);
}

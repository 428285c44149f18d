//! A platform freezes the process as soon as its handler has returned.

use std::time::Duration;

use lockattr::store::{Fault, FaultStore, SqliteStore, Verb};
use lockattr::{Locker, distributed_lock};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};
use tokio::sync::Notify;

use crate::children::ChildProcess;

include!("guide.rs");

const ROLE_VAR: &str = "LOCKATTR_TEST_FROZEN";
const PANICS: u64 = 0;
const SIBLING_FAILS: u64 = 1;

static STARTED: Notify = Notify::const_new();

#[distributed_lock(key = "order:{order}")]
async fn pay(order: u64) -> anyhow::Result<()> {
    assert_ne!(order, PANICS, "this panic is intended");
    STARTED.notify_one();
    std::future::pending().await
}

async fn handle(order: u64) -> anyhow::Result<()> {
    let sibling = async {
        STARTED.notified().await;
        Err::<(), _>(anyhow::anyhow!("declined"))
    };
    tokio::try_join!(pay(order), sibling).map(drop)
}

async fn run_handler(path: &str, order: u64) {
    let store = FaultStore::new(SqliteStore::open(path).await.unwrap());
    // Otherwise the release might win the race against the freeze.
    store.faults().always(Verb::Release, Fault::LateRequest(Duration::from_millis(100)));
    lockattr::install(Locker::new(store).without_takeover());

    invoke(order).await.unwrap_err();
    kill_process(getpid(), Signal::STOP).unwrap();
}

#[tokio::test]
async fn a_retry_gets_the_key_while_the_process_is_frozen() {
    if let Ok(argument) = std::env::var(ROLE_VAR) {
        let (order, path) = argument.split_once(' ').unwrap();
        return run_handler(path, order.parse().unwrap()).await;
    }

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let locker = Locker::new(SqliteStore::open(&path).await.unwrap());
    for order in [PANICS, SIBLING_FAILS] {
        let test = "recipes::frozen::a_retry_gets_the_key_while_the_process_is_frozen";
        let child = ChildProcess::start(test, ROLE_VAR, format!("{order} {}", path.display()));
        let (_, status) = waitpid(Some(Pid::from_child(&child.0)), WaitOptions::UNTRACED).unwrap().unwrap();
        assert!(status.stopped(), "{status:?}");

        // Without a `wait`, this gets only a key that is free or settling.
        drop(locker.lock(format!("order:{order}")).await.unwrap());
    }
}

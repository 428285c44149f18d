//! Runs the conformance suite on every store, and tests what is particular to one of them.

#[cfg(all(unix, feature = "mongodb"))]
mod balancer;
#[cfg(all(unix, feature = "mongodb", feature = "mysql", feature = "postgres"))]
mod batches;
mod broken;
#[cfg(all(
    unix,
    feature = "etcd",
    feature = "mongodb",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite"
))]
mod cancellation;
#[cfg(all(unix, any(feature = "dynamodb", feature = "nats", feature = "s3")))]
mod cancelled_joins;
mod cells;
#[cfg(unix)]
mod certificate;
#[cfg(all(unix, feature = "redis"))]
mod combining;
#[cfg(unix)]
#[allow(dead_code, reason = "which parts are used depends on the enabled stores")]
mod common;
#[cfg(all(unix, any(feature = "etcd", feature = "mongodb", feature = "zookeeper")))]
mod contenders;
mod dated_cells;
#[cfg(all(unix, feature = "kubernetes", feature = "mongodb", feature = "mysql", feature = "postgres"))]
mod dead_connections;
#[cfg(all(
    unix,
    feature = "dynamodb",
    feature = "etcd",
    feature = "kubernetes",
    feature = "mongodb",
    feature = "mysql",
    feature = "nats",
    feature = "postgres",
    feature = "redis",
    feature = "s3",
    feature = "zookeeper"
))]
mod denials;
#[cfg(all(
    target_os = "linux",
    feature = "etcd",
    feature = "kubernetes",
    feature = "mongodb",
    feature = "mysql",
    feature = "nats",
    feature = "postgres",
    feature = "redis",
    feature = "zookeeper"
))]
mod durability;
#[cfg(all(unix, feature = "dynamodb"))]
mod dynamodb;
#[cfg(all(unix, feature = "etcd"))]
mod etcd;
#[cfg(all(unix, feature = "postgres", feature = "redis"))]
mod fast_sharing;
mod file_cells;
#[cfg(all(unix, feature = "mysql", feature = "postgres", feature = "redis"))]
mod grace;
#[cfg(all(unix, feature = "kubernetes"))]
mod kubernetes;
#[cfg(all(unix, feature = "mongodb", feature = "mysql", feature = "postgres"))]
mod large_tables;
mod last_run;
#[cfg(any(feature = "etcd-tls", feature = "mongodb", feature = "zookeeper"))]
mod latency;
#[cfg(all(unix, feature = "mysql", feature = "postgres"))]
mod locked_rows;
#[cfg(all(unix, feature = "mysql", feature = "postgres"))]
mod logins;
#[cfg(all(unix, feature = "mongodb", feature = "redis"))]
mod many_keys;
#[cfg(all(unix, any(feature = "etcd", feature = "zookeeper")))]
mod marker_stores;
#[cfg(feature = "_searches")]
mod model;
#[cfg(all(unix, feature = "mongodb"))]
pub(crate) mod mongodb;
#[cfg(all(
    target_os = "linux",
    feature = "etcd",
    feature = "kubernetes",
    feature = "mongodb",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "s3",
    feature = "zookeeper"
))]
mod month;
#[cfg(all(unix, feature = "mysql"))]
pub(crate) mod mysql;
#[cfg(all(unix, feature = "nats"))]
mod nats;
mod on_call;
#[cfg(all(unix, feature = "kubernetes", feature = "mysql", feature = "nats", feature = "postgres"))]
mod one_off_rows;
#[cfg(all(unix, feature = "mysql", feature = "postgres", feature = "redis"))]
mod outages;
#[cfg(all(unix, feature = "etcd", feature = "postgres", feature = "redis", feature = "sqlite"))]
mod overlaps;
#[cfg(all(
    unix,
    feature = "mongodb",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite"
))]
mod overload;
mod philosophers;
#[cfg(all(unix, feature = "postgres"))]
pub(crate) mod postgres;
#[cfg(all(unix, feature = "redis"))]
pub(crate) mod redis;
#[cfg(all(unix, any(feature = "mysql-tls", feature = "postgres-tls", feature = "redis-tls")))]
mod renewal;
#[cfg(all(unix, any(feature = "etcd", feature = "kubernetes", feature = "zookeeper")))]
mod restored;
#[cfg(all(unix, feature = "mongodb", feature = "mysql", feature = "postgres", feature = "redis"))]
mod rotation;
#[cfg(all(unix, feature = "s3"))]
mod s3;
mod self_test;
#[cfg(all(unix, any(feature = "mongodb", feature = "mysql", feature = "postgres")))]
mod settings;
mod shelf;
#[cfg(all(unix, feature = "mysql", feature = "postgres"))]
mod slow_connections;
#[cfg(all(target_os = "linux", target_env = "gnu", feature = "nats", feature = "redis"))]
mod snapshots;
#[cfg(all(
    unix,
    feature = "dynamodb",
    feature = "etcd",
    feature = "kubernetes",
    feature = "mongodb",
    feature = "mysql",
    feature = "nats",
    feature = "postgres",
    feature = "redis",
    feature = "s3",
    feature = "zookeeper"
))]
mod spoiled_requests;
#[cfg(all(unix, feature = "mysql", feature = "sqlite"))]
mod sql_damage;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;
#[cfg(all(unix, feature = "etcd", feature = "redis", feature = "zookeeper"))]
mod starvation;
#[cfg(all(unix, feature = "mysql", feature = "postgres"))]
mod stuck_commits;
#[cfg(all(unix, feature = "mysql", feature = "postgres"))]
mod unconfirmed_successes;
#[cfg(all(unix, any(feature = "postgres", feature = "redis")))]
mod waiters;
mod wrappers;
#[cfg(all(unix, feature = "zookeeper"))]
mod zookeeper;

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex};

use lockattr::store::{MemoryStore, Quorum};

static MEMORY: LazyLock<Mutex<HashMap<String, MemoryStore>>> = LazyLock::new(Mutex::default);

lockattr::conformance! {
    name: memory,
    open: |storage| async move { MEMORY.lock().unwrap().entry(storage).or_default().clone() },
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: yes,
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: yes,
        one_step: yes,
        queue: yes,
        any_executor: yes,
        processes: "its records are in the memory of one process",
        fresh_clients: yes,
        waitlist: "its waiters use the queue",
        recent_runs: yes,
    }
}

lockattr::conformance! {
    name: quorum,
    open: |storage: String| async move {
        let node = |node: usize| MEMORY.lock().unwrap().entry(format!("{storage}, {node}")).or_default().clone();
        Quorum::new((0..5).map(node)).unwrap()
    },
    supports: {
        shared: "exclusive leases only",
        permits: "exclusive leases only",
        atomic_many: "a quorum takes several keys one by one",
        keep: yes,
        once_per: "its nodes' windows begin and end at different times",
        token_blocks: yes,
        token_floor: yes,
        watch: "waiters poll",
        one_step: "contenders may each get a minority",
        queue: "waiters poll",
        any_executor: yes,
        processes: "its records are in the memory of one process",
        fresh_clients: yes,
        waitlist: "waiters poll",
        recent_runs: "a quorum lists no runs",
    }
}

//! Runs the conformance suite on every store, and tests what is particular to one of them.

mod broken;
#[cfg(unix)]
#[allow(dead_code, reason = "which parts are used depends on the enabled stores")]
mod certificate;
#[cfg(all(unix, any(feature = "etcd", feature = "zookeeper")))]
mod clusters;
#[cfg(unix)]
#[allow(dead_code, reason = "which parts are used depends on the enabled stores")]
mod common;
#[cfg(all(unix, any(feature = "etcd", feature = "mongodb", feature = "zookeeper")))]
mod contenders;
mod directory;
#[cfg(all(unix, feature = "etcd"))]
mod etcd;
#[cfg(all(unix, feature = "etcd"))]
mod etcd_faults;
#[cfg(all(unix, feature = "etcd"))]
mod etcd_proxy;
mod model;
#[cfg(all(unix, feature = "mongodb"))]
mod mongodb_access;
#[cfg(all(unix, feature = "mongodb"))]
mod mongodb_faults;
#[cfg(all(unix, feature = "mongodb"))]
mod mongodb_server;
#[cfg(all(unix, feature = "mongodb"))]
mod mongodb_topologies;
#[cfg(all(unix, feature = "mysql"))]
mod mysql_access;
#[cfg(all(unix, feature = "mysql"))]
mod mysql_faults;
#[cfg(all(unix, feature = "mysql"))]
pub(crate) mod mysql_server;
#[cfg(all(unix, feature = "mysql"))]
mod mysql_sessions;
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
mod postgres_access;
#[cfg(all(unix, feature = "postgres"))]
mod postgres_faults;
#[cfg(all(unix, feature = "postgres"))]
pub(crate) mod postgres_server;
#[cfg(all(unix, feature = "redis"))]
mod redis_access;
#[cfg(all(unix, feature = "redis"))]
mod redis_batches;
#[cfg(all(unix, feature = "redis"))]
mod redis_cluster;
#[cfg(all(unix, feature = "redis"))]
mod redis_data;
#[cfg(all(unix, feature = "redis"))]
mod redis_faults;
#[cfg(all(unix, feature = "redis"))]
mod redis_logins;
#[cfg(all(unix, feature = "redis"))]
mod redis_nodes;
#[cfg(all(unix, feature = "redis"))]
mod redis_policies;
#[cfg(all(unix, feature = "redis"))]
mod redis_replicas;
#[cfg(all(target_os = "linux", feature = "redis"))]
mod redis_rules;
#[cfg(all(unix, feature = "redis"))]
mod redis_runtimes;
#[cfg(all(unix, feature = "redis"))]
mod redis_sentinel;
#[cfg(all(unix, feature = "redis"))]
mod redis_server;
#[cfg(all(unix, feature = "redis-tls"))]
mod redis_tls;
mod self_test;
mod shelf;
#[cfg(all(unix, feature = "mysql", feature = "sqlite"))]
mod sql_damage;
#[cfg(feature = "sqlite")]
mod sqlite_boots;
#[cfg(all(unix, feature = "sqlite"))]
mod sqlite_files;
#[cfg(all(unix, feature = "mysql", feature = "postgres"))]
mod stuck_commits;
#[cfg(all(unix, any(feature = "postgres", feature = "redis")))]
mod waiters;
#[cfg(all(unix, feature = "zookeeper"))]
mod zookeeper;
#[cfg(all(unix, feature = "zookeeper"))]
mod zookeeper_sessions;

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
    }
}

#[cfg(feature = "sqlite")]
lockattr::conformance! {
    name: sqlite,
    open: |storage| async move {
        let directory = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("conformance");
        std::fs::create_dir_all(&directory).unwrap();
        lockattr::store::SqliteStore::open(directory.join(format!("{storage}.db"))).await.unwrap()
    },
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
        queue: "waiters poll",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
    }
}

#[cfg(all(unix, feature = "redis"))]
lockattr::conformance! {
    name: redis,
    open: redis_server::storage,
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
        processes: yes,
        fresh_clients: yes,
    }
}

#[cfg(all(unix, feature = "postgres"))]
lockattr::conformance! {
    name: postgres,
    open: postgres_server::storage,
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
        queue: "waiters poll",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
    }
}

#[cfg(all(unix, feature = "mongodb"))]
lockattr::conformance! {
    name: mongodb,
    open: mongodb_server::storage,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "one step changes one document, so several keys are taken one by one",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: yes,
        one_step: yes,
        queue: "waiters poll",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
    }
}

#[cfg(all(unix, feature = "mysql"))]
lockattr::conformance! {
    name: mysql,
    open: mysql_server::storage,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "one statement grants one key, so several are taken one by one",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: "MySQL cannot notify other connections, so waiters poll",
        one_step: yes,
        queue: "waiters poll",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
    }
}

#[cfg(all(unix, feature = "redis"))]
lockattr::conformance! {
    name: quorum_of_redis,
    open: redis_server::quorum,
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
        processes: yes,
        fresh_clients: yes,
    }
}

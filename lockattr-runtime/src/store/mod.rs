//! The store contract, and the stores.
//!
//! A store keeps one record for each key: owner, fencing token (the last one given out), expiry, ttl, last
//! owner, window of the last grant, and holder. The record outlives the lease. [`Store::collect`] removes it
//! after long disuse.
//!
//! Invariant: a store never names `lock/`. Waiting, retry, renewal, loss and drop are handled above the
//! stores.

// What a store is, and what it is asked.
mod audit;
mod error;
mod traits;
mod watch;

// The rules of a lock: decisions, without I/O.
pub(crate) mod clock;
pub(crate) mod entry;
mod group;
mod queue;
pub(crate) mod step;

// What runs the rules on records that a server keeps, or on a store that keeps only bytes.
mod cells;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
mod pins;
#[cfg_attr(
    not(all(feature = "mongodb", feature = "mysql", feature = "postgres", feature = "redis")),
    allow(dead_code, reason = "each store uses its part")
)]
mod swap;

// What stores share: requests and their order, connections, and messages to waiters.
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
mod cluster;
#[cfg(any(feature = "mongodb", feature = "mysql", feature = "postgres", feature = "redis"))]
mod credentials;
pub(crate) mod erased;
mod hints;
#[cfg(any(
    feature = "etcd",
    feature = "mongodb",
    feature = "postgres",
    feature = "sqlite",
    feature = "zookeeper"
))]
mod listener;
#[cfg(any(feature = "mongodb", feature = "mysql", feature = "postgres"))]
mod order;
#[cfg_attr(
    not(any(feature = "mysql", feature = "postgres")),
    allow(dead_code, reason = "each store uses its part")
)]
mod pending;
pub(crate) mod reach;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sql;

// URLs.
#[cfg(any(
    feature = "etcd",
    feature = "mongodb",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite",
    feature = "zookeeper"
))]
mod parameters;
mod url;

#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;

// The stores.
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "testing")]
mod fault;
mod memory;
#[cfg(feature = "mongodb")]
mod mongodb;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
mod quorum;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "zookeeper")]
mod zookeeper;

pub use cells::{Cell, CellStore, Cells, Change};
#[cfg(any(feature = "mongodb", feature = "mysql", feature = "postgres", feature = "redis"))]
pub use credentials::Credentials;
pub(crate) use erased::Boxed;
pub use error::StoreError;
#[cfg(feature = "etcd")]
pub use etcd::{Etcd, EtcdOptions, EtcdStore};
#[cfg(feature = "testing")]
pub use fault::{Fault, FaultStore, Faults, Verb};
pub use memory::MemoryStore;
#[cfg(feature = "mongodb")]
pub use mongodb::{MongoDbOptions, MongoDbStore};
#[cfg(feature = "mysql")]
pub use mysql::{MySqlOptions, MySqlStore};
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub(crate) use pins::Pins;
#[cfg(feature = "postgres")]
pub use postgres::{PostgresOptions, PostgresStore};
pub use quorum::{Quorum, QuorumOptions};
#[cfg(feature = "redis")]
pub use redis::{RedisOptions, RedisStore};
#[cfg(feature = "sqlite")]
pub use sqlite::{SqliteOptions, SqliteStore};
pub use traits::{Audit, Feature, Finding, Level, Store, TtlRange, Wake, Watch};
pub(crate) use url::connect;
#[cfg(feature = "zookeeper")]
pub use zookeeper::{ZooKeeper, ZooKeeperOptions, ZooKeeperStore};

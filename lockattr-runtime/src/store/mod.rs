//! The store contract, and the stores.
//!
//! A store keeps one record for each key: owner, fencing token (the last one given out), expiry, ttl, last
//! owner, window of the last grant, and holder. The record outlives the lease. [`Store::collect`] removes it
//! after long disuse.
//!
//! Invariant: a store never names `lock/`. Waiting, retry, renewal, loss and drop are handled above the
//! stores.

mod adapter;
pub(crate) mod backend;
pub(crate) mod connect;
pub(crate) mod contract;
#[cfg(feature = "testing")]
mod fault;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
pub(crate) mod rules;
mod support;

pub use crate::error::StoreError;
pub use adapter::cells::{Cell, CellStore, Cells, Change};
#[cfg(feature = "etcd")]
pub use backend::etcd::{Etcd, EtcdOptions, EtcdStore};
pub use backend::memory::MemoryStore;
#[cfg(feature = "mongodb")]
pub use backend::mongodb::{MongoDbOptions, MongoDbStore};
#[cfg(feature = "mysql")]
pub use backend::mysql::{MySqlOptions, MySqlStore};
#[cfg(feature = "postgres")]
pub use backend::postgres::{PostgresOptions, PostgresStore};
pub use backend::quorum::{Quorum, QuorumOptions};
#[cfg(feature = "redis")]
pub use backend::redis::{RedisOptions, RedisStore};
#[cfg(feature = "sqlite")]
pub use backend::sqlite::{SqliteOptions, SqliteStore};
#[cfg(feature = "zookeeper")]
pub use backend::zookeeper::{ZooKeeper, ZooKeeperOptions, ZooKeeperStore};
pub use contract::{
    Audit, Feature, Finding, Level, Store, TtlRange, WaitlistRequest, WaitlistStatus, Wake, Watch,
};
#[cfg(feature = "testing")]
pub use fault::{Fault, FaultStore, Faults, Verb};
#[cfg(any(feature = "mongodb", feature = "mysql", feature = "postgres", feature = "redis"))]
pub use support::credentials::Credentials;

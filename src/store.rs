//! The built-in stores, and the traits for custom ones.
//!
//! See the guide for [choosing a store](crate::guide::stores) and [writing a custom
//! store](crate::guide::store_authors).

// Each is named here, because the documentation shows which feature an item needs where this crate says it.

#[cfg(any(
    feature = "mongodb",
    feature = "mongodb-core",
    feature = "mysql",
    feature = "postgres",
    feature = "redis"
))]
pub use lockattr_runtime::store::Credentials;
#[doc(hidden)]
pub use lockattr_runtime::store::normalize_url;
pub use lockattr_runtime::store::{
    Audit, Cell, CellStore, Cells, Change, Feature, Finding, Level, MemoryStore, Quorum, QuorumOptions,
    Store, StoreError, TtlRange, WaitlistRequest, WaitlistStatus, Wake, Watch, run_in_background,
};
#[cfg(feature = "etcd")]
pub use lockattr_runtime::store::{Etcd, EtcdOptions, EtcdStore};
#[cfg(feature = "testing")]
pub use lockattr_runtime::store::{Fault, FaultStore, Faults, Verb};
#[cfg(any(feature = "kubernetes", feature = "kubernetes-core"))]
pub use lockattr_runtime::store::{Kubernetes, KubernetesStore};
#[cfg(any(feature = "mongodb", feature = "mongodb-core"))]
pub use lockattr_runtime::store::{MongoDbOptions, MongoDbStore};
#[cfg(feature = "mysql")]
pub use lockattr_runtime::store::{MySqlOptions, MySqlStore};
#[cfg(feature = "postgres")]
pub use lockattr_runtime::store::{PostgresOptions, PostgresStore};
#[cfg(feature = "redis")]
pub use lockattr_runtime::store::{RedisOptions, RedisStore};
#[cfg(any(feature = "sqlite", feature = "sqlite-system"))]
pub use lockattr_runtime::store::{SqliteOptions, SqliteStore};
#[cfg(feature = "zookeeper")]
pub use lockattr_runtime::store::{ZooKeeper, ZooKeeperOptions, ZooKeeperStore};
pub use lockattr_runtime::{Check, CheckOutcome, SelfTest};

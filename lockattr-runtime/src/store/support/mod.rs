//! Plumbing that backends share: URLs, credentials, request queues, notifications and the SQL pool.

#[cfg(any(feature = "etcd", feature = "zookeeper"))]
pub(crate) mod audit;
#[cfg(any(feature = "mongodb-core", feature = "mysql", feature = "postgres"))]
pub(crate) mod batch;
pub(crate) mod broadcast;
#[cfg(any(feature = "mongodb-core", feature = "mysql", feature = "postgres", feature = "redis"))]
pub(crate) mod credentials;
#[cfg(any(
    feature = "etcd",
    feature = "kubernetes-core",
    feature = "mongodb-core",
    feature = "postgres",
    feature = "sqlite-system",
    feature = "zookeeper"
))]
pub(crate) mod listener;
#[cfg(any(feature = "mongodb-core", feature = "mysql", feature = "postgres"))]
pub(crate) mod priority;
pub(crate) mod scheme;
#[cfg(any(feature = "mysql", feature = "postgres"))]
pub(crate) mod sql;
#[cfg(any(feature = "kubernetes-core", feature = "mongodb-core"))]
pub(crate) mod stall;
#[cfg_attr(
    not(any(feature = "mysql", feature = "postgres")),
    allow(dead_code, reason = "each store uses its part")
)]
pub(crate) mod task;
#[cfg(any(
    feature = "etcd",
    feature = "mongodb-core",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "zookeeper"
))]
#[allow(dead_code, reason = "each store uses its part")]
pub(crate) mod tls;
#[cfg(any(
    feature = "etcd",
    feature = "kubernetes-core",
    feature = "mongodb-core",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite-system",
    feature = "zookeeper"
))]
pub(crate) mod url;

//! Tests of the whole library, through its public interface. They are one binary, so that it is linked only once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "only the library's own IDs must survive a fork")]

mod attribute;
#[cfg(all(unix, feature = "testing"))]
mod blocked_log;
mod built;
#[cfg(unix)]
mod children;
mod compile;
mod docs;
#[cfg(all(unix, feature = "postgres", feature = "redis", feature = "sqlite"))]
mod elections;
#[cfg(all(unix, feature = "mysql", feature = "postgres", feature = "redis", feature = "sqlite"))]
mod errors;
mod examples;
#[cfg(all(unix, feature = "sqlite", feature = "testing"))]
mod exit_hook;
mod features;
#[cfg(unix)]
mod forked;
#[cfg(all(
    target_os = "linux",
    feature = "dynamodb",
    feature = "etcd",
    feature = "kubernetes",
    feature = "mongodb",
    feature = "mysql",
    feature = "nats",
    feature = "postgres",
    feature = "redis",
    feature = "s3",
    feature = "sqlite",
    feature = "zookeeper"
))]
mod formats;
#[cfg(all(unix, feature = "sqlite"))]
mod graceful_shutdown;
mod key_encoding;
mod layers;
#[cfg(all(target_os = "linux", feature = "cron", feature = "redis"))]
mod limits;
#[cfg(feature = "testing")]
mod long_lived;
#[cfg(all(unix, feature = "mysql", feature = "postgres", feature = "redis", feature = "testing"))]
mod migration;
#[cfg(all(feature = "sqlite", feature = "testing"))]
mod pin;
#[cfg(unix)]
mod processes;
#[cfg(feature = "testing")]
mod recipes;
#[cfg(any(feature = "_searches", feature = "postgres", feature = "redis"))]
#[cfg_attr(not(feature = "_searches"), allow(dead_code, reason = "only the simulation uses all of it"))]
mod rng;
#[cfg(all(unix, feature = "cron"))]
mod schedules;
#[cfg(feature = "testing")]
mod service;
#[cfg(feature = "_searches")]
mod simulation;
#[cfg(feature = "testing")]
mod stores;
mod support;
#[cfg(all(target_os = "linux", feature = "sqlite", feature = "testing"))]
mod takeover;
#[cfg(all(unix, feature = "cron", feature = "postgres", feature = "serde", feature = "testing"))]
mod tenant_syncs;
#[cfg(all(unix, feature = "cron", feature = "redis", feature = "sqlite"))]
mod ticks;
#[cfg(all(unix, feature = "cron", feature = "postgres", feature = "testing"))]
mod tutorial;

#[cfg(unix)]
use lockattr_servers as servers;

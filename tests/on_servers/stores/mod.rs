//! Runs the conformance suite on every server, and tests what is particular to one of them.

mod balancer;
mod batches;
mod cancellation;
mod cancelled_joins;
mod certificate;
mod combining;
mod common;
mod contenders;
mod dead_connections;
mod denials;
#[cfg(target_os = "linux")]
mod durability;
mod dynamodb;
mod edits;
mod etcd;
mod grace;
mod kubernetes;
mod large_tables;
mod last_run;
mod latency;
mod locked_rows;
mod logins;
mod many_keys;
mod marker_stores;
pub(crate) mod mongodb;
#[cfg(target_os = "linux")]
mod month;
pub(crate) mod mysql;
mod nats;
mod on_call;
mod one_off_rows;
mod outages;
mod overlaps;
mod overload;
mod philosophers;
pub(crate) mod postgres;
pub(crate) mod redis;
mod renewed_certificates;
mod restored;
mod rotation;
mod s3;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../it/stores/self_test_report.rs"]
mod self_test_report;
mod settings;
mod slow_connections;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod snapshots;
mod spoiled_requests;
mod sql_damage;
mod starvation;
mod stuck_commits;
mod unconfirmed_successes;
mod waiters;
mod zookeeper;

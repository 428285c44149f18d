//! Tests that need a server or its driver. This crate enables every feature, so that none of them can be left out.
#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "only the library's own IDs must survive a fork")]

mod attribute;
mod blocked_log;
mod ddl;
mod elections;
mod errors;
#[cfg(target_os = "linux")]
mod formats;
#[cfg(target_os = "linux")]
mod limits;
mod long_lived;
mod migration;
mod pin;
mod recipes;
mod service;
mod stores;
#[cfg(target_os = "linux")]
mod takeover;
mod tenant_syncs;
mod ticks;
mod transfer;
mod tutorial;

#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../it/children.rs"]
mod children;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../it/fork.rs"]
mod fork;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../it/attribute/mixed_calls.rs"]
mod mixed_calls;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../it/programs.rs"]
mod programs;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../simulations/rng.rs"]
mod rng;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../it/support.rs"]
mod support;

use lockattr_servers as servers;

//! Tests of the whole library that need no server. They are one binary, so that it is linked only once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "only the library's own IDs must survive a fork")]

mod attribute;
mod built;
#[cfg(unix)]
mod children;
mod compile;
mod docs;
mod examples;
#[cfg(unix)]
mod exit_hook;
mod features;
#[cfg(unix)]
mod fork;
#[cfg(unix)]
mod forked;
#[cfg(unix)]
mod graceful_shutdown;
mod key_encoding;
mod layers;
mod pin;
#[cfg(unix)]
mod processes;
mod programs;
#[cfg(unix)]
mod schedules;
mod stores;
mod support;

//! The command as its users have it: the real binary, in shells, on terminals and without, over stores that fail.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../../tests/it/stores/certificate.rs"]
mod certificate;
#[path = "../../../tests/servers/mod.rs"]
mod servers;

mod connecting;
mod distant;
mod doctor;
mod exits;
mod groups;
mod kubernetes;
mod libpq;
mod loss;
mod operators;
mod releases;
mod schedules;
mod secrets;
mod shared;
mod signals;
mod support;
mod terminal;
mod tickets;
mod tls;
mod warnings;
mod windows;

//! End-to-end tests of the real binary: in shells, with and without a terminal, and with failing stores.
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

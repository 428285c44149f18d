//! End-to-end tests of the real binary: in shells, with and without a terminal, and with failing stores.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../../tests/on_servers/stores/certificate.rs"]
mod certificate;

mod children;
mod connecting;
mod dns;
mod doctor;
mod durations;
mod dynamodb;
mod exits;
mod flock;
mod grace;
mod interpreters;
mod jobs;
mod kubernetes;
mod last_run;
mod libpq;
mod library_interop;
mod loss;
mod manual;
mod misreadings;
mod nats;
mod on_call;
mod once_per;
mod operators;
mod outcomes;
mod pauses;
mod process_groups;
mod process_shapes;
mod recipes;
mod s3;
mod samples;
mod schedule_warnings;
mod schedules;
mod secrets;
mod selection;
mod sessions;
mod signals;
mod successes;
mod support;
mod takeover;
mod terminal;
mod tickets;
mod tls;
mod verify_ca;
mod warnings;

mod release_check {
    mod distant;
}

use lockattr_servers as servers;

//! Apache Kvrocks, which speaks the Redis protocol.

use std::net::SocketAddr;
use std::process::Command;

use super::redis::Redis;
use super::{Endpoint, Failure, Program, conda_binary};

pub struct Kvrocks;

impl Program for Kvrocks {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = Command::new(conda_binary("kvrocks", "kvrocks"));
        command
            .args(["--bind", "127.0.0.1", "--port", &endpoint.port.to_string(), "--dir"])
            .arg(&endpoint.directory);
        Ok(command)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        Redis::default().check_ready(endpoint)
    }

    fn url(&self, address: SocketAddr) -> String {
        Redis::default().url(address)
    }
}

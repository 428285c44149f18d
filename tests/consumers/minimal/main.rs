//! A Redis application with the lowest version of every dependency.

#[path = "../workload.rs"]
mod workload;

use lockattr::Locker;
use lockattr_servers as servers;
use rustls::crypto::CryptoProvider;
use servers::redis::Redis;
use servers::{Failure, Server};

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let server = Server::start(Redis::default())?;
    let _locker = workload::run("Redis", async || Locker::connect(&server.url()).await).await?;

    assert!(CryptoProvider::get_default().is_none(), "a plain connection installed a crypto provider");
    Ok(())
}

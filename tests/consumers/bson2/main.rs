//! An application that uses MongoDB with bson 2.

#[path = "../workload.rs"]
mod workload;

use lockattr::Locker;
use lockattr_servers as servers;
use servers::mongodb::MongoDb;
use servers::{Failure, Server};

#[tokio::main]
async fn main() -> Result<(), Failure> {
    // Does not compile if the driver has switched to bson 3.
    let _: bson::Bson = mongodb::bson::to_bson(&7)?;

    let server = Server::start(MongoDb::default())?;
    workload::run("MongoDB", async || Locker::connect(&server.url()).await).await?;
    Ok(())
}

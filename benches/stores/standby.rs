//! The traffic of a candidate that waits in a leader election.

use std::time::Duration;

use futures_util::future::try_join_all;
use lockattr::Locker;
use tokio::time::sleep;

use crate::servers::etcd::Etcd;
use crate::servers::kubernetes::Kubernetes;
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::postgres::Postgres;
use crate::servers::redis::Redis;
use crate::servers::s3::S3;
use crate::servers::{Failure, Server, number_after};
use crate::traffic::Traffic;

const MINUTE: Duration = Duration::from_secs(60);
const MINUTES_PER_MONTH: usize = 30 * 24 * 60;

pub(crate) async fn measure() -> Result<(), Failure> {
    let servers = [
        ("Redis", Server::start(Redis::settled())?),
        ("PostgreSQL", Server::start(Postgres::default().migrating())?),
        ("MariaDB", Server::start(MariaDb::default().migrating())?),
        ("MongoDB", Server::start(MongoDb::default())?),
        ("etcd", Server::start(Etcd::standalone()?)?),
        ("Kubernetes", Server::start(Kubernetes::default())?),
        ("S3", Server::start(S3::Minio)?),
    ];
    println!("Megabytes a month, from a candidate's second and third minute");
    let candidates = try_join_all(servers.iter().map(async |(name, server)| {
        let [sent, received] = wait(server).await?.map(|bytes| bytes * MINUTES_PER_MONTH / 2 / 1_000_000);
        println!("  {name:<10} {sent:>6} sent {received:>6} received");
        Ok::<_, Failure>(())
    }));
    let (_, commands) = tokio::try_join!(candidates, count_commands(&servers[0].1))?;
    println!("Redis runs {commands} commands a month, with those inside scripts and the leader's renewals");
    Ok(())
}

async fn count_commands(redis: &Server) -> Result<usize, Failure> {
    let total =
        || number_after(&Redis::send(redis.endpoint.address(), &["INFO"])?, "total_commands_processed:");
    sleep(MINUTE).await;
    let before = total()?;
    sleep(2 * MINUTE).await;
    Ok(usize::try_from(total()? - before)? * MINUTES_PER_MONTH / 2)
}

async fn wait(server: &Server) -> Result<[usize; 2], Failure> {
    let _leader = Locker::connect(&server.url()).await?.lock("scheduler").acquire().await?;
    let (locker, traffic) = Traffic::connect(server).await?;
    let _candidate = locker.lock("scheduler").campaign()?;
    sleep(MINUTE).await;
    traffic.take();
    sleep(2 * MINUTE).await;
    Ok(traffic.take())
}

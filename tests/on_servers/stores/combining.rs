//! A process writes the steps of its readers together, on each server.

use std::collections::BTreeSet;
use std::time::Duration;

use lockattr::{Guard, Locker};
use tokio::task::JoinSet;

use crate::servers::{self, Program, Server, proxy};

const WAIT: Duration = Duration::from_secs(60);
const ROUND_TRIP: Duration = Duration::from_millis(40);

async fn acquire_readers(locker: &Locker) -> Vec<Guard> {
    let request = locker.lock("k").read(true).wait(WAIT);
    let calls: JoinSet<_> = (0..64).map(|_| request.clone().acquire()).collect();
    calls.join_all().await.into_iter().map(Result::unwrap).collect()
}

async fn release_all(guards: Vec<Guard>) {
    let releases: JoinSet<_> = guards.into_iter().map(Guard::release).collect();
    releases.join_all().await.into_iter().for_each(Result::unwrap);
}

async fn assert_combines(program: impl Program + 'static) {
    let server = Server::start(program).unwrap();
    // On a busy machine, a local server would answer each call before the next one has started.
    let address = proxy::with_latency(server.endpoint.address(), ROUND_TRIP).await.unwrap();
    let locker = Locker::connect(&server.url_at(address)).await.unwrap();
    let guards = acquire_readers(&locker).await;
    let tokens: BTreeSet<_> = guards.iter().map(|guard| guard.token().get()).collect();
    // A token is the store's time in microseconds, so only those of one write are consecutive.
    let writes = tokens.iter().filter(|token| !tokens.contains(&(*token + 1))).count();
    assert!(tokens.len() == 64 && writes <= 16, "{tokens:?}");
    assert_eq!(locker.inspect("k").await.unwrap().unwrap().shares.len(), 64);
    assert!(locker.lock("k").acquire_if_free().await.unwrap().is_none());
    release_all(guards).await;
    assert!(locker.lock("k").acquire_if_free().await.unwrap().is_some());
}

macro_rules! combines_on {
    ($($name:ident, $feature:literal: $program:expr;)*) => {$(
        #[tokio::test]
        async fn $name() {
            assert_combines($program).await;
        }
    )*};
}

combines_on! {
    redis, "redis": servers::redis::Redis::default();
    postgres, "postgres": servers::postgres::Postgres::default().migrating();
    mysql, "mysql": servers::mariadb::MariaDb::default().migrating();
    mongodb, "mongodb": servers::mongodb::MongoDb::default();
    etcd, "etcd": servers::etcd::Etcd::standalone().unwrap();
    zookeeper, "zookeeper": servers::zookeeper::ZooKeeper::standalone();
    kubernetes, "kubernetes": servers::kubernetes::Kubernetes::default();
    nats, "nats": servers::nats::Nats::default();
    s3, "s3": servers::s3::S3::Minio;
    dynamodb, "dynamodb": servers::dynamodb::Dynoxide;
}

/// On its own, a release would not wait for the replica.
#[tokio::test]
async fn a_grant_that_is_written_with_a_release_still_needs_the_redis_replica() {
    use servers::redis::Redis;

    let primary = Server::start(Redis::default()).unwrap();
    let replica = Server::start(Redis::replica_of(primary.endpoint.port)).unwrap();
    let locker = Locker::connect(&format!("{}&replicas=1", primary.url())).await.unwrap();
    let permit = locker.lock("k").permits(100);
    let mut guards = Vec::new();
    for _ in 0..4 {
        guards.push(permit.clone().wait(WAIT).acquire().await.unwrap());
    }
    // An edit needs a member that stays.
    let _staying = guards.pop();
    replica.pause().unwrap();
    // The steps gather behind the first one's read.
    primary.pause().unwrap();
    drop(guards);
    let join = tokio::spawn(permit.acquire());
    tokio::time::sleep(Duration::from_millis(100)).await;
    primary.resume().unwrap();
    let error = join.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("0 of the 1 replicas"), "{error}");
}

//! Each request of a call is spoiled in turn, on the wire. No key may get two holders or stay held, and no result or
//! error may be false.

mod case;
mod proxy;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use lockattr::Locker;
use uuid::Uuid;

use self::case::{Case, Scenario};
use self::proxy::{Fault, Proxy};
use crate::servers::dynamodb::Dynoxide;
use crate::servers::etcd::Etcd;
use crate::servers::kubernetes::Kubernetes;
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::nats::Nats;
use crate::servers::postgres::Postgres;
use crate::servers::redis::Redis;
use crate::servers::s3::S3;
use crate::servers::zookeeper::ZooKeeper;
use crate::servers::{Program, Server};

const SCENARIOS: [Scenario; 7] = [
    Scenario::Plain,
    Scenario::TwoKeys,
    Scenario::Permit,
    Scenario::SuccessfulJob,
    Scenario::FailedJob,
    Scenario::Reopen,
    Scenario::Burst,
];
const FAULTS: [Fault; 3] = [Fault::DropRequest, Fault::LoseResponse, Fault::LoseResponseBeforeOutage];

/// An outage lasts for the call's whole wait, so only that wait is short.
const WAIT_IN_OUTAGE: Duration = Duration::from_secs(3);
const WAIT: Duration = Duration::from_secs(60);
const MAX_EXTRA_BURSTS: usize = 5;

/// Spoils each request of `scenario` in turn. Returns whether one of them was a batch.
async fn spoil_each_request(
    server: &Server,
    rival: &Locker,
    scenario: Scenario,
    fault: Fault,
) -> Result<bool> {
    let mut has_spoiled_batch = false;

    for position in 1.. {
        let stem = Uuid::new_v4().simple().to_string();
        let (proxy, address) = Proxy::start(server.endpoint.address(), &stem, fault, position).await?;
        let caller = Locker::connect(&server.url_at(address)).await?;
        proxy.arm();

        let wait = if fault == Fault::LoseResponseBeforeOutage { WAIT_IN_OUTAGE } else { WAIT };
        let case = Case { caller, rival: rival.clone(), proxy, stem, wait };
        case.play(scenario).await.with_context(|| format!("{scenario:?}, {fault:?}, request {position}"))?;

        if !case.proxy.has_spoiled() {
            ensure!(position > 2, "{scenario:?}: the proxy has seen only {} requests", position - 1);
            break;
        }
        has_spoiled_batch |= case.proxy.has_spoiled_batch();
    }

    Ok(has_spoiled_batch)
}

/// Plays every scenario with every fault. If the store `has_batches`, each fault must also spoil one of those.
async fn sweep(program: impl Program + 'static, has_batches: bool) {
    let server = Server::start(program).unwrap();
    let rival = Locker::connect(&server.url()).await.unwrap();

    let series = FAULTS.map(async |fault| {
        let spoil = |scenario| spoil_each_request(&server, &rival, scenario, fault);
        let mut lacks_batch = !try_join_all(SCENARIOS.map(spoil)).await?.contains(&true) && has_batches;
        // Timing decides which requests of a burst are batches, so one series can miss them all. Each further series is
        // checked like the first.
        for _ in 0..MAX_EXTRA_BURSTS {
            lacks_batch = lacks_batch && !spoil(Scenario::Burst).await?;
        }
        ensure!(!lacks_batch, "{fault:?} has spoiled no batch");
        Ok(())
    });
    try_join_all(series).await.unwrap();
}

#[tokio::test]
async fn the_control_on_two_servers_fails() {
    let [server, other] = [(); 2].map(|()| Server::start(Redis::default()).unwrap());
    let rival = Locker::connect(&other.url()).await.unwrap();

    for scenario in SCENARIOS {
        let error = spoil_each_request(&server, &rival, scenario, Fault::LoseResponse).await.unwrap_err();
        let expected =
            if scenario == Scenario::Reopen { "a used window gave NotUsed" } else { "two holders" };
        assert!(error.root_cause().to_string().starts_with(expected), "{error:#}");
    }
}

#[tokio::test]
async fn redis() {
    sweep(Redis::default(), true).await;
}

#[tokio::test]
async fn postgres() {
    crate::stores::postgres::server::prepare_at_once_if_requested();
    sweep(Postgres::with(&["max_connections=300"]).migrating(), true).await;
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn mysql() {
        let server = MariaDb::with(&["max-connections=300"]).migrating();
        sweep(server, true).await;
    }

    #[tokio::test]
    async fn mongodb() {
        sweep(MongoDb::default(), true).await;
    }

    #[tokio::test]
    async fn standalone_mongodb() {
        sweep(MongoDb::standalone(&[]), true).await;
    }

    #[tokio::test]
    async fn etcd() {
        sweep(Etcd::standalone().unwrap(), false).await;
    }

    #[tokio::test]
    async fn zookeeper() {
        sweep(ZooKeeper::standalone(), false).await;
    }

    #[tokio::test]
    async fn nats() {
        sweep(Nats::default(), false).await;
    }

    #[tokio::test]
    async fn kubernetes() {
        sweep(Kubernetes::default(), false).await;
    }

    #[tokio::test]
    async fn s3() {
        sweep(S3::Minio, false).await;
    }

    #[tokio::test]
    async fn dynamodb() {
        sweep(Dynoxide, false).await;
    }
}

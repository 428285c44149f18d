//! A load balancer fails over: every pooled connection goes silent, and new ones work.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use lockattr::store::{KubernetesStore, MongoDbStore, MySqlStore, PostgresStore, Store};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::common::{lease, take};
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::postgres::Postgres;
use crate::servers::{Place, Server, kubernetes, proxy};

async fn a_retry_gets_a_new_connection<S: Store + Clone>(
    server: SocketAddr,
    connect: impl AsyncFnOnce(SocketAddr) -> S,
) {
    let failover = Arc::new(Notify::new());
    let failed_over = Arc::clone(&failover);
    // The latency makes the burst overlap, and so fills the pool.
    let server = proxy::distant(server, Duration::from_millis(20)).await.unwrap();
    let forward = |mut client, mut server| async move {
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
            () = failed_over.notified() => std::future::pending().await,
        }
    };
    let store = connect(proxy::start(server, forward).await.unwrap()).await;
    let job = lease("job");
    take(&store, &job).await;
    let burst = (0..200).map(|_| {
        let store = store.clone();
        async move { store.inspect("job").await.unwrap() }
    });
    burst.collect::<JoinSet<_>>().join_all().await;

    failover.notify_waiters();
    // A holder with `expires = 15` has time for three attempts.
    for _ in 0..3 {
        if let Ok(Ok(_)) = timeout(Duration::from_millis(2500), store.renew(&job)).await {
            return;
        }
    }
    panic!("every attempt used a dead connection");
}

#[tokio::test]
async fn postgres() {
    let server = Server::start(Postgres::default().migrating()).unwrap();
    let connect = async |proxy| PostgresStore::connect(&server.url_at(proxy)).await.unwrap();
    a_retry_gets_a_new_connection(server.place.address(), connect).await;
}

#[tokio::test]
async fn mysql() {
    let server = Server::start(MariaDb::default().migrating()).unwrap();
    let connect = async |proxy| MySqlStore::connect(&server.url_at(proxy)).await.unwrap();
    a_retry_gets_a_new_connection(server.place.address(), connect).await;
}

#[tokio::test]
async fn mongodb() {
    let server = Server::start(MongoDb::default()).unwrap();
    let connect = async |proxy| MongoDbStore::connect(&server.url_at(proxy)).await.unwrap();
    a_retry_gets_a_new_connection(server.place.address(), connect).await;
}

#[tokio::test]
async fn kubernetes() {
    let server = super::kubernetes::server();
    let connect = async |proxy: SocketAddr| {
        let proxy = Place { port: proxy.port(), ..server.clone() };
        KubernetesStore::connect(&kubernetes::url(&proxy, "locks/dead", "token: app")).await.unwrap()
    };
    a_retry_gets_a_new_connection(server.address(), connect).await;
}

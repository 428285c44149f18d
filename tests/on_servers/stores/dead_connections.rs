//! A load balancer fails over: every pooled connection goes silent, and new ones work.

use std::net::SocketAddr;

use lockattr::store::custom::{Renewed, Store};
use lockattr::store::{KubernetesStore, MongoDbStore, MySqlStore, PostgresStore};

use super::balancer::LoadBalancer;
use super::common::{fill_pool, lease, must_acquire};
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::postgres::Postgres;
use crate::servers::{Endpoint, Server, kubernetes};

async fn assert_retry_gets_a_new_connection<S: Store + Clone>(
    server: SocketAddr,
    connect: impl AsyncFnOnce(SocketAddr) -> S,
) {
    let balancer = LoadBalancer::start(server).await;
    balancer.assert_renewal_survives_failover(connect(balancer.address).await, async || {}).await;
}

#[tokio::test]
async fn a_retry_gets_a_new_connection_on_postgres() {
    let server = Server::start(Postgres::default().migrating()).unwrap();
    let connect = async |proxy| PostgresStore::connect(&server.url_at(proxy)).await.unwrap();
    assert_retry_gets_a_new_connection(server.endpoint.address(), connect).await;
}

#[tokio::test]
async fn a_retry_gets_a_new_connection_on_mysql() {
    let server = Server::start(MariaDb::default().migrating()).unwrap();
    let connect = async |proxy| MySqlStore::connect(&server.url_at(proxy)).await.unwrap();
    assert_retry_gets_a_new_connection(server.endpoint.address(), connect).await;
}

#[tokio::test]
async fn a_retry_gets_a_new_connection_on_mongodb() {
    let server = Server::start(MongoDb::default()).unwrap();
    let connect = async |proxy| MongoDbStore::connect(&server.url_at(proxy)).await.unwrap();
    assert_retry_gets_a_new_connection(server.endpoint.address(), connect).await;
}

/// With a short lease, the retry starts before the new client is ready, and takes another dead connection.
#[tokio::test]
async fn a_renewal_in_flight_moves_to_the_new_mongodb_client() {
    let server = Server::start(MongoDb::default()).unwrap();
    let balancer = LoadBalancer::start(server.endpoint.address()).await;
    let (store, job) = (MongoDbStore::connect(&server.url_at(balancer.address)).await.unwrap(), lease("job"));
    must_acquire(&store, &job).await;
    fill_pool(&store).await;
    balancer.fail_over();
    assert!(matches!(store.renew(&job).await.unwrap(), Renewed::Renewed { .. }));
}

#[tokio::test]
async fn a_retry_gets_a_new_connection_on_kubernetes() {
    let server = super::kubernetes::server();
    let connect = async |proxy: SocketAddr| {
        let proxy = Endpoint { port: proxy.port(), ..server.clone() };
        KubernetesStore::connect(&kubernetes::url(&proxy, "locks/dead", "token: app")).await.unwrap()
    };
    assert_retry_gets_a_new_connection(server.address(), connect).await;
}

//! A load balancer fails over: every pooled connection goes silent, and new ones work.

use std::net::SocketAddr;

use lockattr::store::{KubernetesStore, MongoDbStore, MySqlStore, PostgresStore, Store};

use super::balancer::Balancer;
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::postgres::Postgres;
use crate::servers::{Endpoint, Server, kubernetes};

async fn a_retry_gets_a_new_connection<S: Store + Clone>(
    server: SocketAddr,
    connect: impl AsyncFnOnce(SocketAddr) -> S,
) {
    let balancer = Balancer::start(server).await;
    balancer.a_retry_gets_a_new_connection(connect(balancer.address).await, async || {}).await;
}

#[tokio::test]
async fn postgres() {
    let server = Server::start(Postgres::default().migrating()).unwrap();
    let connect = async |proxy| PostgresStore::connect(&server.url_at(proxy)).await.unwrap();
    a_retry_gets_a_new_connection(server.endpoint.address(), connect).await;
}

#[tokio::test]
async fn mysql() {
    let server = Server::start(MariaDb::default().migrating()).unwrap();
    let connect = async |proxy| MySqlStore::connect(&server.url_at(proxy)).await.unwrap();
    a_retry_gets_a_new_connection(server.endpoint.address(), connect).await;
}

#[tokio::test]
async fn mongodb() {
    let server = Server::start(MongoDb::default()).unwrap();
    let connect = async |proxy| MongoDbStore::connect(&server.url_at(proxy)).await.unwrap();
    a_retry_gets_a_new_connection(server.endpoint.address(), connect).await;
}

#[tokio::test]
async fn kubernetes() {
    let server = super::kubernetes::server();
    let connect = async |proxy: SocketAddr| {
        let proxy = Endpoint { port: proxy.port(), ..server.clone() };
        KubernetesStore::connect(&kubernetes::url(&proxy, "locks/dead", "token: app")).await.unwrap()
    };
    a_retry_gets_a_new_connection(server.address(), connect).await;
}

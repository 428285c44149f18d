//! Errors from a server that is down, starting or loading are retryable.

use std::time::Duration;

use lockattr::Locker;

use super::common::retryable_error;
use crate::servers::{Program, Server};

/// Connects repeatedly while the server recovers from a crash.
async fn every_failure_is_retryable(program: impl Program + 'static) {
    let mut server = Server::start(program).unwrap();
    let url = server.url();
    server.kill().unwrap();
    retryable_error(Locker::connect(&url).await);
    let restart = tokio::task::spawn_blocking(move || server.restart().map(|()| server));
    while !restart.is_finished() {
        let Err(error) = Locker::connect(&url).await else { break };
        assert!(error.is_retryable(), "{error}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    restart.await.unwrap().unwrap();
}

#[tokio::test]
async fn errors_are_retryable_while_postgres_restarts() {
    every_failure_is_retryable(crate::servers::postgres::Postgres::with(&["fsync=off"]).migrating()).await;
}

#[tokio::test]
async fn errors_are_retryable_while_mysql_restarts() {
    every_failure_is_retryable(crate::servers::mariadb::MariaDb::with(&[]).migrating()).await;
}

#[tokio::test]
async fn errors_are_retryable_while_etcd_restarts() {
    every_failure_is_retryable(crate::servers::etcd::Etcd::standalone().unwrap()).await;
}

#[tokio::test]
async fn errors_are_retryable_while_mongodb_restarts_and_elects_a_primary() {
    every_failure_is_retryable(crate::servers::mongodb::MongoDb::member()).await;
}

#[tokio::test]
async fn errors_are_retryable_while_redis_loads_its_data() {
    let mut server = super::redis::server::Server::start(&[
        "--key-load-delay",
        "10000",
        "--loading-process-events-interval-bytes",
        "1024",
        "--rdbcompression",
        "no",
    ]);
    server.execute(&["EVAL", "for n = 1, 200 do redis.call('SET', n, ('x'):rep(1024)) end", "0"]);
    server.execute(&["SAVE"]);
    let url = server.url();
    server.kill();
    let restart = tokio::task::spawn_blocking(move || {
        server.start_again();
        server
    });
    let inspect = async || Locker::connect(&url).await?.inspect("job").await;
    while !retryable_error(inspect().await).contains("still loading") {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    restart.await.unwrap();
}

#[tokio::test]
async fn behind_pgbouncer_a_missing_database_is_permanent_and_a_missing_server_is_not() {
    use crate::servers::postgres::{PgBouncer, Postgres};

    let mut server = Server::start(Postgres::with(&["fsync=off"])).unwrap();
    let proxy = Server::start(PgBouncer::new(server.endpoint.address())).unwrap();
    super::common::permanent_error(Locker::connect(&proxy.url().replace("/postgres?", "/elsewhere?")).await);
    server.kill().unwrap();
    retryable_error(Locker::connect(&proxy.url()).await);
}

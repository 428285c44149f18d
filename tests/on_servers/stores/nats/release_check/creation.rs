//! Creating a bucket on a cluster, which takes a moment.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use futures_util::future::join_all;
use lockattr::store::custom::Store as _;
use lockattr::store::{NatsOptions, NatsStore};

use super::{connect, start, stream_info};
use crate::servers::Server;
use crate::servers::nats::{Nats, NatsCluster};
use crate::stores::common::retryable_error;

/// Plays JetStream on a server without it: gives each request the next response, or none.
fn respond_in_turn(server: &Server, responses: Vec<Option<String>>) {
    let mut stream = TcpStream::connect(server.endpoint.address()).unwrap();
    stream.write_all(b"CONNECT {\"verbose\":false}\r\nSUB $JS.API.> 1\r\nPING\r\n").unwrap();
    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok);
    lines.find(|line| line == "PONG").unwrap();
    std::thread::spawn(move || {
        for (response, request) in responses.into_iter().zip(lines.filter(|line| line.starts_with("MSG "))) {
            let Some(body) = response else { continue };
            let inbox = request.split(' ').nth(3).unwrap();
            write!(stream, "PUB {inbox} {}\r\n{body}\r\n", body.len()).unwrap();
        }
    });
}

/// A real cluster does each of these only now and then.
#[tokio::test]
async fn connect_waits_while_a_new_bucket_is_missing_or_silent() {
    let real = start();
    connect(&real).await;
    let info = Some(stream_info(real.endpoint.address()).to_string());
    let missing = Some(r#"{"error":{"err_code":10059}}"#.to_owned());
    let created = info.clone();
    let rejected = Some(r#"{"error":{"err_code":10058}}"#.to_owned());
    let scripts = [
        vec![missing.clone(), created.clone(), missing.clone(), created.clone(), info.clone(), info.clone()],
        vec![missing.clone(), created, None, info.clone(), info.clone()],
        vec![None, info.clone(), info.clone()],
        vec![missing, rejected, info],
    ];
    join_all(scripts.map(async |responses| {
        let server = Server::start(Nats::default().without_jetstream()).unwrap();
        respond_in_turn(&server, responses);
        NatsStore::connect(&server.url()).await.unwrap();
    }))
    .await;
}

#[tokio::test]
async fn too_few_and_too_many_replicas_are_explained() {
    let cluster = tokio::task::spawn_blocking(NatsCluster::start).await.unwrap().unwrap();
    let create = async |replicas: u32| {
        let url = format!("nats://{}/of{replicas}?sync_interval=always", cluster.nodes[0].endpoint.address());
        NatsOptions::new().migrate(true).replicas(replicas).allow_old_cluster(true).connect(&url).await
    };
    for (replicas, is_warned) in [(1, true), (3, false)] {
        let audit = create(replicas).await.unwrap().audit().await.unwrap();
        // The risk that `allow_old_cluster` accepts is for the setup too.
        let mut others = audit.findings.iter().filter(|finding| !finding.text.contains("can diverge"));
        assert_eq!(others.any(|finding| finding.is_for_setup), is_warned, "{audit:?}");
    }
    let text = retryable_error(create(5).await);
    assert!(text.contains("as many servers up as `replicas=`"), "{text}");
}

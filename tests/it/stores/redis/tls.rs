//! Redis over TLS: one server, the primary that Sentinels name, and the nodes of a cluster.

use std::path::Path;

use lockattr::store::{RedisOptions, RedisStore};
use redis::{Client, TlsCertificates};

use super::server::Server;
use crate::servers::cluster::{join, node};
use crate::servers::free_port;
use crate::servers::sentinel::Sentinel;
use crate::stores::certificate::certificate;
use crate::stores::common::{self, use_all};

/// The options of a server that uses TLS on `port`.
fn options(certificate: &Path, port: u16) -> Vec<String> {
    let (port, file) = (port.to_string(), certificate.to_str().unwrap());
    let options = [
        ("port", &*port),
        ("cert-file", file),
        ("ca-cert-file", file),
        ("key-file", file),
        ("auth-clients", "no"),
    ];
    options.into_iter().flat_map(|(name, value)| [format!("--tls-{name}"), value.to_owned()]).collect()
}

/// A client that trusts the certificate.
fn client(certificate: &Path, port: u16) -> Client {
    let trusted = TlsCertificates { client_tls: None, root_cert: Some(std::fs::read(certificate).unwrap()) };
    Client::build_with_tls(format!("rediss://127.0.0.1:{port}").as_str(), trusted).unwrap()
}

async fn refusal(url: &str) -> String {
    common::refusal(RedisStore::connect(url).await)
}

async fn outage(url: &str) -> String {
    common::outage(RedisStore::connect(url).await)
}

fn texts(options: &[String]) -> Vec<&str> {
    options.iter().map(String::as_str).collect()
}

#[tokio::test]
async fn tls_works_and_its_absence_is_reported() {
    let (certificate, port) = (certificate(), free_port().unwrap());
    let _server = Server::start(&texts(&options(&certificate, port)));
    use_all(&RedisStore::new(&client(&certificate, port))).await.unwrap();

    let text = refusal(&format!("rediss://localhost:{port}")).await;
    assert!(text.contains("certificate is not trusted"), "{text}");
    let text = outage(&format!("redis://:hunter2@localhost:{port}")).await;
    assert!(text.contains("use `rediss:`"), "{text}");
}

#[tokio::test]
async fn the_primary_that_sentinels_name_is_used_over_tls() {
    let certificate = certificate();
    let (primary, sentinel) = (free_port().unwrap(), free_port().unwrap());
    let _server = Server::start(&texts(&options(&certificate, primary)));
    let mut options = options(&certificate, sentinel);
    options.extend(["--tls-replication", "yes"].map(str::to_owned));
    let _sentinel = crate::servers::Server::start(Sentinel { primary, quorum: 1, options }).unwrap();
    let (any, sentinels) = (client(&certificate, 1), [client(&certificate, sentinel)]);
    use_all(&RedisOptions::new().open_sentinel(&any, "locks", sentinels)).await.unwrap();
}

#[tokio::test]
async fn the_nodes_of_a_cluster_are_used_over_tls() {
    let certificate = certificate();
    let ports = [free_port().unwrap(), free_port().unwrap()];
    let start = |port| {
        // Otherwise the nodes tell a client the ports without TLS.
        let node = node().unwrap().and(&texts(&options(&certificate, port))).and(&["--tls-cluster", "yes"]);
        crate::servers::Server::start(node).unwrap()
    };
    let nodes = ports.map(start);
    join(&nodes.each_ref().map(|node| node.place.address()), 2).unwrap();
    use_all(&RedisOptions::new().open_cluster(&client(&certificate, ports[0]), &[])).await.unwrap();
}

#[tokio::test]
async fn tls_to_a_server_without_it_is_reported() {
    let server = Server::start_with_port(&[]);
    let text = outage(&format!("rediss://:hunter2@127.0.0.1:{}", server.port())).await;
    assert!(text.contains("TLS"), "{text}");
}

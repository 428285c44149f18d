//! Redis over TLS: a single server, Sentinel, and Cluster.

use std::path::Path;
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::custom::Store;
use lockattr::store::{RedisOptions, RedisStore};
use redis::{Client, TlsCertificates};

use super::batches::assert_requests_are_batched;
use super::server::Server;
use crate::servers::cluster::{join, node, send_checked};
use crate::servers::free_port;
use crate::servers::sentinel::Sentinel;
use crate::stores::certificate::{Authority, Identity, certificate};
use crate::stores::common::{self, call_every_method};
use crate::stores::renewed_certificates;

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

async fn permanent_error(url: &str) -> String {
    common::permanent_error(RedisStore::connect(url).await)
}

async fn retryable_error(url: &str) -> String {
    common::retryable_error(RedisStore::connect(url).await)
}

fn as_strs(options: &[String]) -> Vec<&str> {
    options.iter().map(String::as_str).collect()
}

#[tokio::test]
async fn tls_works_and_its_absence_is_reported() {
    let (certificate, port) = (certificate(), free_port().unwrap());
    let _server = Server::start(&as_strs(&options(&certificate, port)));
    call_every_method(&RedisStore::new(&client(&certificate, port))).await.unwrap();

    let text = permanent_error(&format!("rediss://localhost:{port}")).await;
    assert!(text.contains("certificate is not trusted"), "{text}");
    let text = retryable_error(&format!("redis://:hunter2@localhost:{port}")).await;
    assert!(text.contains("use `rediss:`"), "{text}");
}

#[tokio::test]
async fn concurrent_requests_are_batched_over_tls() {
    let (certificate, port) = (certificate(), free_port().unwrap());
    let server = Server::start(&as_strs(&options(&certificate, port)));
    assert_requests_are_batched(&server, RedisStore::new(&client(&certificate, port))).await;
}

#[tokio::test]
async fn the_primary_that_sentinels_name_is_used_over_tls() {
    let certificate = certificate();
    let (primary, sentinel) = (free_port().unwrap(), free_port().unwrap());
    let _server = Server::start(&as_strs(&options(&certificate, primary)));
    let mut options = options(&certificate, sentinel);
    options.extend(["--tls-replication", "yes"].map(str::to_owned));
    let _sentinel = crate::servers::Server::start(Sentinel { primary, quorum: 1, options }).unwrap();
    let (any, sentinels) = (client(&certificate, 1), [client(&certificate, sentinel)]);
    call_every_method(&RedisOptions::new().open_sentinel(&any, "locks", sentinels)).await.unwrap();
}

#[tokio::test]
async fn the_nodes_of_a_cluster_are_used_over_tls() {
    let certificate = certificate();
    let ports = [free_port().unwrap(), free_port().unwrap()];
    let start = |port| {
        // Without `--tls-cluster`, the nodes announce their plaintext ports.
        let node =
            node().unwrap().args(&as_strs(&options(&certificate, port))).args(&["--tls-cluster", "yes"]);
        crate::servers::Server::start(node).unwrap()
    };
    let nodes = ports.map(start);
    join(&nodes.each_ref().map(|node| node.endpoint.address()), 2).unwrap();
    call_every_method(&RedisOptions::new().open_cluster(&client(&certificate, ports[0]), &[])).await.unwrap();
}

#[tokio::test]
async fn tls_to_a_server_without_it_is_reported() {
    let server = Server::start_with_port(&[]);
    let text = retryable_error(&format!("rediss://:hunter2@127.0.0.1:{}", server.port())).await;
    assert!(text.contains("TLS"), "{text}");
}

/// The options of a server with a certificate from `authority`, which uses TLS between servers too.
fn ca_signed_options(authority: &Authority, identity: &Identity, port: u16) -> Vec<String> {
    let more = [
        "--tls-ca-cert-file",
        authority.ca.to_str().unwrap(),
        "--tls-cluster",
        "yes",
        "--tls-replication",
        "yes",
    ];
    [options(&identity.both, port), more.map(str::to_owned).into()].concat()
}

#[tokio::test]
async fn the_url_takes_a_ca_and_a_client_certificate() {
    let (authority, port) = (Authority::new(), free_port().unwrap());
    let (identity, client) = (authority.issue(&["localhost"]), authority.issue(&["client"]));
    let server = Server::start(&as_strs(&ca_signed_options(&authority, &identity, port)));
    server.execute(&["CONFIG", "SET", "tls-auth-clients", "yes"]);
    let [ca, cert, key, both] =
        [&authority.ca, &client.cert, &client.key, &client.both].map(|path| path.display());
    for url in [
        format!("rediss://localhost:{port}?ca={ca}&cert={both}"),
        format!("redis://localhost:{port}?ssl=true&ssl_ca_certs={ca}&ssl_certfile={cert}&ssl_keyfile={key}"),
    ] {
        call_every_method(&RedisStore::connect(&url).await.unwrap()).await.unwrap();
    }
    let error = RedisStore::connect(&format!("rediss://localhost:{port}?ca={ca}")).await.unwrap_err();
    assert!(error.to_string().contains("`cert=` and `key=`"), "{error}");
}

#[tokio::test]
async fn renewed_files_are_adopted() {
    let authority = Authority::new();
    let identity = authority.issue(&["127.0.0.1"]);
    let port = free_port().unwrap();
    let options = ca_signed_options(&authority, &identity, port);
    let mut server = Server::start(&[as_strs(&options), vec!["--tls-auth-clients", "yes"]].concat());

    let connect = async |address, tls| RedisStore::connect(&format!("rediss://{address}?{tls}")).await;
    let restart = |new: &Authority| {
        new.replace_files(&authority, &identity);
        server.kill();
        server.start_again();
    };
    renewed_certificates::renewed_files_are_adopted(
        ([127, 0, 0, 1], port).into(),
        &authority,
        connect,
        restart,
    )
    .await;
}

#[tokio::test]
async fn sentinels_are_queried_with_renewed_files() {
    let authority = Authority::new();
    let identity = authority.issue(&["127.0.0.1"]);
    let [primary, port] = [(); 2].map(|()| free_port().unwrap());
    let options = |port| {
        let verify = ["--tls-auth-clients", "yes"].map(str::to_owned);
        [ca_signed_options(&authority, &identity, port), verify.into()].concat()
    };
    let mut server = Server::start(&as_strs(&options(primary)));
    let mut sentinel =
        crate::servers::Server::start(Sentinel { primary, quorum: 1, options: options(port) }).unwrap();
    let tls = format!("ca={}&cert={}", authority.ca.display(), identity.both.display());
    let store =
        RedisStore::connect(&format!("rediss+sentinel://127.0.0.1:{port}/locks?{tls}")).await.unwrap();

    server.kill();
    sentinel.kill().unwrap();
    Authority::new().replace_files(&authority, &identity);
    server.start_again();
    sentinel.restart().unwrap();
    common::eventually(async || store.inspect("job").await).await;
}

#[tokio::test]
async fn a_bad_certificate_is_explained_and_requires_an_opt_out() {
    let (authority, name) = (Authority::new(), &["localhost"]);
    let is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    for (identity, cause, opt_out) in [
        (Authority::new().issue(name), "not trusted", "?insecure=true"),
        (authority.issue(&["other.invalid"]), "does not match", "?ssl_cert_reqs=CERT_NONE"),
        (authority.issue_with(name, |it| it.is_ca = is_ca), "CA:FALSE", "#insecure"),
        (
            authority.issue_with(name, |it| it.not_after = rcgen::date_time_ymd(2001, 1, 1)),
            "renew it",
            "?skip_verify=true",
        ),
    ] {
        let port = free_port().unwrap();
        let _server = Server::start(&as_strs(&ca_signed_options(&authority, &identity, port)));
        let text = permanent_error(&format!("rediss://localhost:{port}?ca={}", authority.ca.display())).await;
        assert!(text.contains(cause) && !text.contains("`redis"), "{text}");
        let store = RedisStore::connect(&format!("rediss://localhost:{port}/0{opt_out}")).await.unwrap();
        let audit = store.audit().await.unwrap();
        assert!(audit.findings.iter().any(|one| one.text.contains("verification is disabled")), "{audit:?}");
    }
}

#[tokio::test]
async fn nodes_that_announce_an_ip_address_are_verified_by_name() {
    let authority = Authority::new();
    let identities =
        ["localhost", "second.invalid"].map(|name| (authority.issue(&[name]), free_port().unwrap()));
    let nodes = identities.each_ref().map(|(identity, port)| {
        crate::servers::Server::start(
            node().unwrap().args(&as_strs(&ca_signed_options(&authority, identity, *port))),
        )
        .unwrap()
    });
    let addresses = nodes.each_ref().map(|node| node.endpoint.address());
    join(&addresses, 2).unwrap();
    let url = format!("rediss+cluster://localhost:{}?ca={}", identities[0].1, authority.ca.display());
    let store = RedisStore::connect(&url).await.unwrap();
    let text = common::error_cause(&store.audit().await.unwrap_err());
    assert!(text.contains("does not match"), "{text}");

    send_checked(addresses[1], "CONFIG SET cluster-announce-hostname second.invalid").unwrap();
    common::eventually(async || store.audit().await).await;
    call_every_method(&store).await.unwrap();
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn every_topology_works_at_a_round_trip_of_400_ms() {
        let authority = Authority::new();
        let identity = authority.issue(&["localhost"]);
        let distant = async || {
            let port = free_port().unwrap();
            let proxy = crate::servers::proxy::with_latency(
                ([127, 0, 0, 1], port).into(),
                Duration::from_millis(400),
            );
            (ca_signed_options(&authority, &identity, port), proxy.await.unwrap().port())
        };
        let servers = [distant().await, distant().await, distant().await]
            .map(|(options, port)| (Server::start(&as_strs(&options)), port));
        let (options, sentinel) = distant().await;
        let _sentinel =
            crate::servers::Server::start(Sentinel { primary: servers[0].1, quorum: 2, options }).unwrap();
        let (options, seed) = distant().await;
        let node = node().unwrap().args(&as_strs(&options)).args(&[
            "--cluster-announce-ip",
            "127.0.0.1",
            "--cluster-announce-tls-port",
            &seed.to_string(),
        ]);
        let node = crate::servers::Server::start(node).unwrap();
        join(&[node.endpoint.address()], 1).unwrap();

        let ca = authority.ca.display();
        let singles = servers.each_ref().map(|(_, port)| format!("rediss://localhost:{port}?ca={ca}"));
        for url in [
            format!("quorum:{}", singles.join(" ")),
            singles[0].clone(),
            format!("rediss+sentinel://localhost:{sentinel}/locks?ca={ca}"),
            format!("rediss+cluster://localhost:{seed},localhost:{seed}?ca={ca}"),
        ] {
            let locker = Locker::connect(&url).await.expect(&url);
            let guard = locker.lock("job").acquire_if_free().await.expect(&url).unwrap();
            assert_eq!(locker.inspect("job").await.expect(&url).unwrap().token, guard.token());
            guard.release().await.expect(&url);
        }
    }
}

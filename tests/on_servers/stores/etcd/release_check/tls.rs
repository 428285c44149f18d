//! TLS from the URL.

use lockattr::store::EtcdStore;
use lockattr::store::custom::Store as _;

use crate::servers::{Server, etcd::Etcd, proxy};
use crate::stores::certificate::{Authority, Identity};
use crate::stores::common::{lease, must_acquire, permanent_error, retryable_error};
use crate::stores::latency::{ROUND_TRIP, assert_locks_work};

/// A server that requires a client certificate.
fn start_tls_server() -> (Server, Authority, Identity) {
    let authority = Authority::new();
    let identity = authority.issue(&["127.0.0.1"]);
    let (ca, both) = (authority.ca.to_str().unwrap(), identity.both.to_str().unwrap());
    let etcd = Etcd::standalone()
        .unwrap()
        .with_tls(both, both)
        .args(&["--client-cert-auth", "--trusted-ca-file", ca]);
    (Server::start(etcd).unwrap(), authority, identity)
}

#[tokio::test]
async fn tls_is_configured_by_the_url() {
    let (server, authority, identity) = start_tls_server();
    let [ca, cert, key, both] =
        [&authority.ca, &identity.cert, &identity.key, &identity.both].map(|path| path.display());
    let (address, port) = (server.endpoint.address(), server.endpoint.port);
    for (url, is_unverified) in [
        (format!("etcds://{address}?ca={ca}&cert={cert}&key={key}"), false),
        (format!("etcd://{address}?tls=true&cacert={ca}&cert={both}"), false),
        (format!("etcds://localhost:{port}?insecure-skip-tls-verify=true&cert={both}"), true),
    ] {
        let store = EtcdStore::connect(&url).await.unwrap();
        must_acquire(&store, &lease(&url)).await;
        let audit = format!("{:?}", store.audit().await.unwrap());
        assert_eq!(audit.contains("verification is disabled"), is_unverified, "{url}");
    }
    for (url, cause) in [
        (format!("etcds://{address}?cert={both}"), "not trusted"),
        (format!("etcds://localhost:{port}?ca={ca}&cert={both}"), "hostname"),
    ] {
        let text = permanent_error(EtcdStore::connect(&url).await);
        assert!(text.contains(cause), "{text}");
    }
    for (query, cause) in [(format!("ca={ca}"), "`cert=`"), ("ca=/nowhere.pem".to_owned(), "cannot read")] {
        let error = EtcdStore::connect(&format!("etcds://{address}?{query}")).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    retryable_error(EtcdStore::connect(&format!("etcd://{address}")).await);

    let expired = authority.issue_expired("app");
    let error =
        EtcdStore::connect(&format!("etcds://{address}?ca={ca}&cert={}", expired.both.display())).await;
    assert!(error.as_ref().unwrap_err().to_string().contains("renew it, and restart"), "{error:?}");
}

#[tokio::test]
async fn works_across_a_slow_link() {
    let (server, authority, identity) = start_tls_server();
    let mut hosts = Vec::new();
    for _ in 0..3 {
        hosts.push(proxy::with_latency(server.endpoint.address(), ROUND_TRIP).await.unwrap().to_string());
    }
    let (hosts, ca, both) = (hosts.join(","), authority.ca.display(), identity.both.display());
    assert_locks_work(&format!("etcds://ann:hunter2@{hosts}?ca={ca}&cert={both}")).await;
}

#[tokio::test]
async fn a_distant_cluster_connects_although_its_first_member_is_silent() {
    let (server, authority, identity) = start_tls_server();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let distant = proxy::with_latency(server.endpoint.address(), ROUND_TRIP).await.unwrap();
    let (ca, both) = (authority.ca.display(), identity.both.display());
    let url = format!("etcds://{},{distant}?ca={ca}&cert={both}", silent.local_addr().unwrap());
    must_acquire(&EtcdStore::connect(&url).await.unwrap(), &lease("k")).await;
}

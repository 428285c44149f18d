//! ACLs, connection limits and latency.

use lockattr::store::ZooKeeperStore;
use lockattr::store::custom::{ListRequest, Store as _};
use lockattr::zookeeper_client::{Acls, Client, CreateMode};

use super::{ANN_DIGEST, shared_url, store};
use crate::servers::{Server, proxy, zookeeper::ZooKeeper};
use crate::stores::common::{lease, must_acquire, permanent_error, retryable_error};
use crate::stores::latency::{ROUND_TRIP, assert_locks_work};

fn address() -> String {
    shared_url().replace("zookeeper://", "")
}

fn url(login: &str, root: &str) -> String {
    format!("zookeeper://{login}{}{root}", address())
}

#[tokio::test]
async fn an_authenticated_client_makes_the_root_private_but_not_its_ancestors() {
    store(&url("ann:hunter2@", "/company/unit/locks")).await;
    let other = Client::connect(&address()).await.unwrap();
    for path in ["/company/other", "/company/unit/other"] {
        other.create(path, b"", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    }
    permanent_error(ZooKeeperStore::connect(&url("", "/company/unit/locks")).await);
}

#[tokio::test]
async fn a_user_does_not_shut_anonymous_clients_out_of_their_root() {
    let anonymous = store(&url("", "/public")).await;
    must_acquire(&store(&url("ann:hunter2@", "/public")).await, &lease("job")).await;
    assert_eq!(anonymous.list(ListRequest::new("", None, 10)).await.unwrap().len(), 1);
}

#[tokio::test]
async fn two_passwords_share_locks_during_a_rotation() {
    let [old, new] = ["app:old@", "app:new@"].map(|login| url(login, "/rotated"));
    store(&old).await;
    assert!(permanent_error(ZooKeeperStore::connect(&new).await).contains("setAcl -R"));
    let admin = Client::connector().with_auth("digest", b"app:old").with_auth("digest", b"app:new");
    let admin = admin.connect(&address()).await.unwrap();
    for path in ["/rotated", "/rotated/record", "/rotated/mark"] {
        admin.set_acl(path, &Acls::creator_all(), None).await.unwrap();
    }
    let stores = [store(&old).await, store(&new).await];
    must_acquire(&stores[0], &lease("a")).await;
    must_acquire(&stores[1], &lease("b")).await;
    for store in stores {
        assert_eq!(store.list(ListRequest::new("", None, 10)).await.unwrap().len(), 2);
    }
}

#[tokio::test]
async fn a_forbidden_config_node_is_a_finding() {
    let server =
        ZooKeeper::standalone().setting(&format!("DigestAuthenticationProvider.superDigest={ANN_DIGEST}"));
    let server = Server::start(server).unwrap();
    let admin = Client::connector().with_auth("digest", b"ann:hunter2:@");
    let admin = admin.connect(&server.endpoint.address().to_string()).await.unwrap();
    admin.set_acl("/zookeeper/config", &Acls::creator_all(), None).await.unwrap();
    let audit = store(&server.url()).await.audit().await.unwrap();
    assert!(audit.findings[0].text.contains("/zookeeper/config"), "{audit:?}");
}

#[tokio::test]
async fn the_error_names_the_connection_limit() {
    let server = Server::start(ZooKeeper::standalone().setting("maxClientCnxns=1")).unwrap();
    let text = retryable_error(ZooKeeperStore::connect(&server.url()).await);
    assert!(text.contains("maxClientCnxns"), "{text}");
}

/// `tests/consumers/aws-lc` tests a build with the feature.
#[tokio::test]
async fn tls_without_the_drivers_feature_is_rejected() {
    let ca = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&ca, "-----BEGIN CERTIFICATE-----").unwrap();
    let url = format!("zookeepers://{}?ca={}", address(), ca.path().display());
    let error = ZooKeeperStore::connect(&url).await.unwrap_err();
    assert!(error.to_string().contains("--features tls"), "{error}");
}

#[tokio::test]
async fn the_location_has_every_host_and_no_login() {
    let address = address();
    let store = store(&format!("zk://ann:hunter2@{address}/located?backup={address}")).await;
    assert_eq!(store.info().location, Some(format!("zookeeper://{address},{address}/located")));
}

#[tokio::test]
async fn works_across_a_slow_link() {
    let address = proxy::with_latency(address().parse().unwrap(), ROUND_TRIP).await.unwrap();
    assert_locks_work(&format!("zookeeper://ann:hunter2@{address}/far/away")).await;
}

#[tokio::test]
async fn a_stopped_member_does_not_hide_that_the_others_have_no_leader() {
    let member = Server::start(ZooKeeper::ensemble(3).unwrap().remove(0)).unwrap();
    let url = format!(
        "zookeeper://127.0.0.1:{},{}",
        crate::servers::free_port().unwrap(),
        member.endpoint.address()
    );
    let text = retryable_error(ZooKeeperStore::connect(&url).await);
    assert!(text.contains("has a leader"), "{text}");
}

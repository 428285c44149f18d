//! A replicated bucket on servers whose replicas can diverge.

use lockattr::Locker;
use lockattr::store::custom::Store as _;
use lockattr::store::{Level, NatsStore};

use super::stream_info;
use crate::servers::nats::{NatsCluster, request};
use crate::stores::common::{lease, must_acquire, permanent_error};

/// `ci/full.sh --all` repeats this on the newest server, which gets the guarantee.
#[tokio::test]
async fn an_old_cluster_locks_only_if_allowed_and_gets_no_guarantee() {
    let cluster = tokio::task::spawn_blocking(|| NatsCluster::start().unwrap()).await.unwrap();
    let is_old = stream_info(cluster.nodes[0].endpoint.address())["config"]["metadata"].is_null();
    let url = format!("{}&sync_interval=always", cluster.url());
    let store = NatsStore::connect(&url).await.unwrap();
    must_acquire(&store, &lease("job")).await;

    let audit = store.audit().await.unwrap();
    assert_eq!(audit.level, if is_old { Level::None } else { Level::P2 }, "{audit:?}");
    for advice in ["upgrade every server", "Stop all lockers", "to 2.11"] {
        assert_eq!(audit.findings.iter().any(|finding| finding.text.contains(advice)), is_old, "{advice}");
    }
    assert_eq!(Locker::connect(&url).await.unwrap().require(Level::P1).await.is_err(), is_old);

    let address = cluster.nodes[0].endpoint.address();
    for rest in ["locks", "new?lockattr_migrate=true&replicas=3"] {
        let opened = NatsStore::connect(&format!("nats://{address}/{rest}")).await;
        assert_eq!(opened.is_err(), is_old, "{rest}");
        if is_old {
            let text = permanent_error(opened);
            assert!(text.contains("2.14.4") && text.contains("`allow_old_cluster=true`"), "{text}");
        }
    }
    let new = request(address, "$JS.API.STREAM.INFO.KV_new", "", "").unwrap();
    assert_eq!(new.contains("stream not found"), is_old, "{new}");
    NatsStore::connect(&format!("nats://{address}/single?lockattr_migrate=true")).await.unwrap();
}

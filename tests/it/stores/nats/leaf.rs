//! A leaf node with its own JetStream, whose hub has the bucket.

use lockattr::lease::Acquired;
use lockattr::store::{NatsStore, Store, StoreError};

use super::connect;
use crate::servers::nats::Nats;
use crate::servers::{Server, free_port};
use crate::stores::common::{eventually, lease, must_acquire, permanent_error};

#[tokio::test]
async fn a_missing_bucket_names_the_domain_before_it_advises_a_second_bucket() {
    let link = format!("127.0.0.1:{}", free_port().unwrap());
    let hub = Nats::with(&format!("leafnodes {{ listen: {link} }}")).jetstream("domain: hub");
    let hub = Server::start(hub).unwrap();
    must_acquire(&connect(&hub).await, &lease("job")).await;
    let leaf = Nats::with(&format!("leafnodes {{ remotes: [{{ url: \"nats://{link}\" }}] }}"));
    let leaf = Server::start(leaf.jetstream("domain: edge")).unwrap();
    let open =
        async |rest: &str| NatsStore::connect(&format!("nats://{}/{rest}", leaf.endpoint.address())).await;

    let text = permanent_error(open("locks").await);
    let places = ["`edge`", "`domain=`", "`lockattr_migrate=true&replicas=1`"].map(|words| text.find(words));
    assert!(places[0].is_some() && places.is_sorted(), "{text}");

    let store = eventually(async || open("locks?domain=hub").await.map_err(StoreError::refused)).await;
    assert!(matches!(store.acquire(&lease("job")).await.unwrap(), Acquired::Taken { .. }));
    let text = permanent_error(open("other?domain=hub").await);
    assert!(!text.contains("`edge`"), "{text}");
}

#[cfg(target_os = "linux")]
#[test]
fn creating_a_bucket_in_an_unnamed_domain_logs_a_warning() {
    // The store logs on its own thread, so this needs the global subscriber, and a process for it.
    const URL_VAR: &str = "LOCKATTR_TEST_URL";
    if let Ok(url) = std::env::var(URL_VAR) {
        tracing_subscriber::fmt().with_writer(std::io::stderr).init();
        tokio::runtime::Runtime::new().unwrap().block_on(NatsStore::connect(&url)).unwrap();
        return;
    }

    let server = Server::start(Nats::default().jetstream("domain: edge")).unwrap();
    for (rest, count) in [("a?", 1), ("a?", 0), ("b?domain=edge&", 0)] {
        let url = format!("nats://{}/{rest}lockattr_migrate=true", server.endpoint.address());
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["--nocapture", "creating_a_bucket_in_an_unnamed_domain"]).env(URL_VAR, url);

        let output = child.output().unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{log}");
        assert_eq!(log.matches("domain is `edge`").count(), count, "{rest}: {log}");
    }
}

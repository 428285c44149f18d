//! A leaf node with its own JetStream, whose hub has the bucket.

use lockattr::store::custom::Acquired;
use lockattr::store::{NatsStore, StoreError};
use lockattr_runtime::store::StoreExt as _;

use super::{connect, stream_info};
use crate::servers::nats::{Nats, create_bucket};
use crate::servers::{Server, free_port};
use crate::stores::common::{eventually, lease, must_acquire, permanent_error};

#[tokio::test]
async fn a_missing_bucket_names_the_domain_before_it_advises_a_second_bucket() {
    let link = format!("127.0.0.1:{}", free_port().unwrap());
    let hub = Nats::with(&format!("leafnodes {{ listen: {link} }}")).jetstream("domain: hub");
    let hub = Server::start(hub).unwrap();
    let on_hub = NatsStore::connect(&format!("{}&domain=hub", hub.url())).await.unwrap();
    must_acquire(&on_hub, &lease("job")).await;
    let leaf = Nats::with(&format!("leafnodes {{ remotes: [{{ url: \"nats://{link}\" }}] }}"));
    let leaf = Server::start(leaf.jetstream("domain: edge")).unwrap();
    let open =
        async |rest: &str| NatsStore::connect(&format!("nats://{}/{rest}", leaf.endpoint.address())).await;

    let text = permanent_error(open("locks").await);
    let places = ["`edge`", "`domain=`", "`domain=edge&lockattr_migrate=true`"].map(|words| text.find(words));
    assert!(places[0].is_some() && places.is_sorted(), "{text}");

    let store = eventually(async || open("locks?domain=hub").await.map_err(StoreError::refused)).await;
    assert!(matches!(store.acquire_one(&lease("job")).await.unwrap(), Acquired::Taken { .. }));
    let text = permanent_error(open("other?domain=hub").await);
    assert!(!text.contains("`edge`"), "{text}");
}

#[tokio::test]
async fn a_bucket_is_created_only_in_a_named_domain() {
    let server = Server::start(Nats::default().jetstream("domain: edge")).unwrap();
    let text = permanent_error(NatsStore::connect(&server.url()).await);
    assert!(text.contains("two holders") && text.contains("`domain=edge&"), "{text}");
    assert!(stream_info(server.endpoint.address())["error"].is_object());

    let named = NatsStore::connect(&format!("{}&domain=edge", server.url())).await.unwrap();
    must_acquire(&named, &lease("job")).await;
    // An existing bucket needs no domain.
    let response = connect(&server).await.acquire_one(&lease("job")).await.unwrap();
    assert!(matches!(response, Acquired::Taken { .. }));
}

#[tokio::test]
async fn a_leaf_without_a_domain_creates_no_second_bucket() {
    let link = format!("127.0.0.1:{}", free_port().unwrap());
    let hub = Server::start(Nats::with(&format!("leafnodes {{ listen: {link} }}"))).unwrap();
    connect(&hub).await;
    let leaf = format!("server_name: edge\nleafnodes {{ remotes: [{{ url: \"nats://{link}\" }}] }}");
    let leaf = Server::start(Nats::with(&leaf)).unwrap();

    let text = permanent_error(NatsStore::connect(&leaf.url()).await);
    assert!(text.contains("leaf node") && text.contains("nats kv add locks"), "{text}");
    create_bucket(leaf.endpoint.address(), "locks", "").unwrap();
    connect(&leaf).await;
}

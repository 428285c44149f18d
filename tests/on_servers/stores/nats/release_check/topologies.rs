//! The conformance suite on a cluster of three.

use lockattr::store::NatsStore;

use super::bucket_name;
use crate::servers::nats::{Nats, create_replicated_bucket};
use crate::servers::{Server, free_port, shared};

/// Opens a bucket with three replicas on the shared cluster. The driver picks a server at random.
async fn storage(name: String) -> NatsStore {
    let bucket = bucket_name(&name);
    let mut routes: Vec<String> = Vec::new();
    let starting = shared::lock("nats-cluster").unwrap();
    let addresses = [0, 1, 2].map(|node| {
        // Only the first test of a run starts servers, and then all three.
        let program = || -> Box<dyn crate::servers::Program> {
            routes.resize_with(3, || format!("127.0.0.1:{}", free_port().unwrap()));
            let urls: Vec<String> = routes.iter().map(|route| format!("\"nats://{route}\"")).collect();
            let cluster = format!("name: locks\nlisten: {}\nroutes: [{}]", routes[node], urls.join(", "));
            Box::new(Nats::with(&format!("server_name: n{node}\ncluster {{\n{cluster}\n}}")))
        };
        Server::shared(&format!("nats-cluster-{node}"), program).unwrap().address()
    });
    drop(starting);

    create_replicated_bucket(addresses[0], &bucket).unwrap();
    let hosts = addresses.map(|address| address.to_string()).join(",");
    NatsStore::connect(&format!("nats://{hosts}/{bucket}?sync_interval=always&allow_old_cluster=true"))
        .await
        .unwrap()
}

lockattr::conformance! {
    name: cluster,
    open: storage,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "a message changes one key",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: yes,
        one_step: yes,
        queue: "waiters race when they are woken",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: "the URL lacks `fair=true`",
        recent_runs: yes,
    }
}

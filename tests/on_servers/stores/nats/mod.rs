//! The NATS store: the conformance suite, and what is specific to it.

pub(super) mod clock;

mod release_check {
    mod buckets;
    mod crash;
    mod creation;
    mod fair;
    mod faults;
    mod leaf;
    mod limits;
    mod logins;
    mod permissions;
    mod replicas;
    mod topologies;
    mod versions;

    use super::*;
}

use std::net::SocketAddr;

use lockattr::store::NatsStore;
use serde_json::Value;

use crate::servers::Server;
use crate::servers::nats::{Nats, request};

/// The `permissions` block of the store's page, for the bucket `locks`.
pub(super) fn documented_permissions() -> &'static str {
    let page = include_str!("../../../../docs/reference/stores/nats.md");
    let block = &page[page.find("permissions {").unwrap()..];
    block.split_once("```").unwrap().0
}

/// A server on which the user `app` has `permissions`, and a client without a login may do everything.
pub(super) fn server_for(permissions: &str) -> Nats {
    let users = format!("[{{user: admin}}, {{user: app, password: hunter2\n{permissions}}}]");
    Nats::with(&format!("no_auth_user: admin\nauthorization {{ users: {users} }}"))
}

fn start() -> Server {
    Server::start(Nats::default()).unwrap()
}

async fn connect(server: &Server) -> NatsStore {
    NatsStore::connect(&server.url()).await.unwrap()
}

fn stream_info(server: SocketAddr) -> Value {
    serde_json::from_str(&request(server, "$JS.API.STREAM.INFO.KV_locks", "", "").unwrap()).unwrap()
}

fn bucket_name(storage: &str) -> String {
    storage.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect()
}

/// Opens a store for the conformance suite, in its own bucket on the shared server. Its user has only the permissions
/// that the page lists, though for every bucket.
async fn storage_with(name: String, parameters: &str) -> NatsStore {
    let permissions = documented_permissions().replace("KV_locks", "*").replace(".locks", ".*");
    let address = Server::shared("nats", || Box::new(server_for(&permissions))).unwrap().address();
    let location = format!("{address}/{}", bucket_name(&name));
    NatsStore::connect(&format!("nats://{location}?lockattr_migrate=true")).await.unwrap();
    NatsStore::connect(&format!("nats://app:hunter2@{location}?sync_interval=always{parameters}"))
        .await
        .unwrap()
}

lockattr::conformance! {
    name: suite,
    open: |name| storage_with(name, ""),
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
        waitlist: "it needs `fair=true`",
        recent_runs: yes,
    }
}

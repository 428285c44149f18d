//! The conformance suite on an emulator of DynamoDB. The modules play what AWS is assumed to do beyond that. Every URL
//! has a loopback endpoint and made-up keys.

pub(super) mod gateway;

mod release_check {
    mod clocks;
    mod costs;
    mod errors;
    mod faults;
    mod tables;

    use super::*;
}

use std::net::SocketAddr;

use lockattr::Locker;
use lockattr::store::DynamoDbStore;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::servers::Server;
use crate::servers::dynamodb::{Dynoxide, create_table, request, url};

pub(super) fn server() -> SocketAddr {
    Server::shared("dynamodb", || Box::new(Dynoxide)).unwrap().address()
}

/// The tables have all three kinds of sort key, and names that are reserved words in expressions.
async fn open_store(table: String) -> DynamoDbStore {
    let layouts: [&[_]; 3] =
        [&[("key", "S")], &[("key", "S"), ("range", "S")], &[("key", "S"), ("range", "N")]];
    let layout = layouts[table.bytes().map(usize::from).sum::<usize>() % layouts.len()];
    create_table(server(), &table, layout).unwrap();
    DynamoDbStore::connect(&url(server(), &table)).await.unwrap()
}

/// A locker on the table `locks`, without a gateway.
async fn connect() -> Locker {
    Locker::connect(&url(server(), "locks")).await.unwrap()
}

fn new_key() -> String {
    Uuid::new_v4().simple().to_string()
}

/// Sends a request without lockattr.
fn call(action: &str, body: &Value) -> Value {
    let response: Value =
        serde_json::from_str(&request(server(), action, &body.to_string()).unwrap()).unwrap();
    assert!(response["__type"].is_null(), "{response}");
    response
}

fn item_request(key: &str) -> Value {
    json!({"TableName": "locks", "Key": {"pk": {"S": format!("lockattr:{key}")}}})
}

fn stored_item(key: &str) -> Value {
    call("GetItem", &item_request(key))["Item"].take()
}

lockattr::conformance! {
    name: suite,
    open: open_store,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "a request changes one item",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: "waiters poll",
        one_step: yes,
        queue: "waiters poll",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: "it has no waitlist",
        recent_runs: yes,
    }
}

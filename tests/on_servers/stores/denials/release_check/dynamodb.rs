//! The actions of the IAM policy on the store's page. A gateway in front of the emulator applies it as AWS does.

use std::sync::{Arc, Mutex};

use super::{Effect, Logins, check};
use crate::servers::dynamodb::url;
use crate::stores::dynamodb::gateway::{Gateway, Request, Response};
use crate::stores::dynamodb::server;

const POLICY: [&str; 4] = ["dynamodb:DescribeTable", "dynamodb:GetItem", "dynamodb:PutItem", "dynamodb:Scan"];

/// The policy's condition on `dynamodb:LeadingKeys`.
fn has_only_lock_keys(request: &Request) -> bool {
    let mut keys = ["Key", "Item"].into_iter().filter_map(|field| request.body[field]["pk"]["S"].as_str());
    keys.all(|key| key.starts_with("lockattr:"))
}

#[tokio::test]
async fn each_action() {
    let denied = Arc::new(Mutex::new(None));
    let removed = Arc::clone(&denied);
    let gateway = Gateway::start();
    gateway.play(move |request| {
        let action = format!("dynamodb:{}", request.action);
        let is_granted = POLICY.contains(&&*action) && *removed.lock().unwrap() != Some(&*action);
        Some(if is_granted && has_only_lock_keys(&request) {
            request.forward()
        } else {
            Response::error(400, "AccessDeniedException", "not authorized")
        })
    });
    let logins = Logins { user: gateway.url("locks"), admin: url(server(), "locks") };

    for action in POLICY {
        let deny = async |is_denied: bool| *denied.lock().unwrap() = is_denied.then_some(action);
        check(&logins, action, Effect::Names(action), deny).await;
    }
}

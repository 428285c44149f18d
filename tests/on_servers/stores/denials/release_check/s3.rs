//! The actions of the IAM policy on the store's page. A gateway in front of the server denies them as AWS does.

use std::sync::{Arc, Mutex};

use super::{Effect, Logins, check};
use crate::servers::s3::url;
use crate::stores::s3::gateway::{Gateway, response};
use crate::stores::s3::server;

fn action_of(head: &str) -> &'static str {
    match head.split(' ').next() {
        Some("PUT") => "s3:PutObject",
        _ if head.contains("list-type") => "s3:ListBucket",
        _ => "s3:GetObject",
    }
}

#[tokio::test]
async fn each_action() {
    let denied = Arc::new(Mutex::new(None));
    let policy = Arc::clone(&denied);
    let gateway = Gateway::start(move |head| {
        let is_denied = *policy.lock().unwrap() == Some(action_of(head));
        is_denied.then(|| response(403, "AccessDenied", "Access Denied"))
    });
    let logins = Logins { user: gateway.url("denials"), admin: url(server(), "locks/denials") };

    for action in ["s3:GetObject", "s3:PutObject", "s3:ListBucket"] {
        let deny = async |is_denied: bool| *denied.lock().unwrap() = is_denied.then_some(action);
        check(&logins, action, Effect::Names(action), deny).await;
    }
}

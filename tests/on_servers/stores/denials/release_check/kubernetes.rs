//! The verbs of the Role on the store's page.

use std::time::Duration;

use super::{Effect, Logins, check};
use crate::servers::Server;
use crate::servers::kubernetes::{Kubernetes, kubectl, url};

const VERBS: [(&str, Effect); 6] = [
    ("get", Effect::Names("cannot get")),
    ("create", Effect::Names("cannot create")),
    ("patch", Effect::Names("cannot patch")),
    ("list", Effect::Names("cannot list")),
    ("watch", Effect::None),
    ("delete", Effect::None),
];

#[tokio::test]
async fn each_verb() {
    let server = Server::start(Kubernetes::default()).unwrap();
    let endpoint = &server.endpoint;
    let logins = Logins { user: server.url(), admin: url(endpoint, "locks", "token: admin") };

    for (missing, effect) in VERBS {
        check(&logins, missing, effect, async |is_denied| {
            let verbs: Vec<_> =
                VERBS.iter().map(|(verb, _)| *verb).filter(|verb| !is_denied || *verb != missing).collect();
            let patch = serde_json::json!([{"op": "replace", "path": "/rules/0/verbs", "value": verbs}]);
            kubectl(endpoint, &format!("-n locks patch role lockattr --type json -p {patch}"), "").unwrap();

            // The authorizer has a cache.
            let question = format!("--token app -n locks auth can-i {missing} leases");
            while kubectl(endpoint, &question, "").is_ok() == is_denied {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
        .await;
    }
}

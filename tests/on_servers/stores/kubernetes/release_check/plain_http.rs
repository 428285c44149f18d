//! Only a local `http:` server gets credentials.

use std::fs;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::get;
use lockattr::store::KubernetesStore;
use lockattr::store::custom::Store as _;
use lockattr::{LockError, Locker};
use lockattr_runtime::store::StoreExt as _;

use super::responses::listen;
use crate::stores::common::{error_cause, lease, permanent_error};

/// Reaches the mock, but is not recognized as a loopback address.
const REMOTE: &str = "127.1";
const ADVICE: &str = "credentials are not sent to a remote `http:` server";

async fn connect(host: &str, user: &str, routes: Router) -> Result<KubernetesStore, LockError> {
    let (url, [kubeconfig, _ca]) = listen(routes, user).await;
    fs::write(&kubeconfig, fs::read_to_string(&kubeconfig).unwrap().replace("127.0.0.1", host)).unwrap();
    KubernetesStore::connect(&url).await
}

#[tokio::test]
async fn no_kind_of_credentials_reaches_a_remote_server() {
    let token = tempfile::NamedTempFile::new().unwrap();
    fs::write(&token, "hunter2").unwrap();
    let routes = Router::new().fallback(async |headers: HeaderMap| {
        if headers.contains_key("authorization") { StatusCode::NOT_FOUND } else { StatusCode::UNAUTHORIZED }
    });

    for user in [
        "token: hunter2",
        &format!("tokenFile: '{}'", token.path().display()),
        "username: ann, password: hunter2",
        "auth-provider: { name: oidc, config: { id-token: hunter2 } }",
        "exec: { command: echo, args: ['status: { token: hunter2 }'] }",
    ] {
        for host in ["127.0.0.1", "localhost"] {
            assert_eq!(Locker::new(connect(host, user, routes.clone()).await.expect(user)).warnings(), []);
        }
        let text = permanent_error(connect(REMOTE, user, routes.clone()).await);
        assert!(text.contains("401") && text.contains(ADVICE), "{user}: {text}");
    }
}

#[tokio::test]
async fn a_403_and_the_audit_mention_credentials_only_if_some_were_withheld() {
    for readiness in [StatusCode::FORBIDDEN, StatusCode::OK] {
        for (user, is_withheld) in [("token: hunter2", true), ("", false)] {
            let routes = Router::new().route("/readyz", get(move || async move { readiness }));
            let store = connect(REMOTE, user, routes.fallback(async || StatusCode::FORBIDDEN)).await.unwrap();
            let cause = error_cause(&store.acquire_one(&lease("k")).await.unwrap_err());
            assert_eq!(cause.contains(ADVICE), is_withheld, "{cause}");
            let findings = store.audit().await.unwrap().findings;
            assert_eq!(findings.iter().any(|finding| finding.text.contains(ADVICE)), is_withheld);
        }
    }
}

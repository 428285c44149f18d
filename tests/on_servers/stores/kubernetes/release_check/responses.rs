//! Responses that a healthy API server does not give, from a mock.

use axum::http::StatusCode;
use axum::routing::get;
use lockattr::LockError;
use lockattr::store::custom::Store;
use lockattr::store::{KubernetesStore, Level};
use lockattr_runtime::store::StoreExt as _;

use crate::stores::common::{error_cause, lease, permanent_error};

/// Connects to a server that has nothing but `/version`.
async fn connect(status: StatusCode, version: &'static str) -> Result<KubernetesStore, LockError> {
    serve(axum::Router::new().route("/version", get(move || async move { (status, version) }))).await
}

async fn serve(routes: axum::Router) -> Result<KubernetesStore, LockError> {
    let (url, _kubeconfig) = listen(routes, "").await;
    KubernetesStore::connect(&url).await
}

/// Serves `routes` over HTTP. Returns the URL for a client with these kubeconfig fields, and the files that it needs.
pub(super) async fn listen(routes: axum::Router, user: &str) -> (String, [tempfile::TempPath; 2]) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (file, ca) = (tempfile::NamedTempFile::new().unwrap(), crate::stores::certificate::certificate());
    let config = format!(
        "contexts: [{{ name: mock, context: {{ cluster: mock, user: mock }} }}]\n\
         users: [{{ name: mock, user: {{ {user} }} }}]\n\
         clusters: [{{ name: mock, cluster: {{ server: 'http://{}', certificate-authority: '{}' }} }}]",
        listener.local_addr().unwrap(),
        ca.display()
    );
    std::fs::write(&file, config).unwrap();
    tokio::spawn(axum::serve(listener, routes).into_future());
    (
        format!("kubernetes://locks?context=mock&kubeconfig={}", file.path().display()),
        [file.into_temp_path(), ca],
    )
}

#[tokio::test]
async fn an_old_server_is_rejected() {
    let text = permanent_error(connect(StatusCode::OK, r#"{"minor": "24+"}"#).await);
    assert!(text.contains("1.25 or later"), "{text}");
}

#[tokio::test]
async fn a_forbidden_version_endpoint_is_only_an_audit_finding() {
    let audit = connect(StatusCode::FORBIDDEN, "").await.unwrap().audit().await.unwrap();
    assert_eq!(audit.level, Level::P2);
    assert!(audit.findings.iter().any(|finding| finding.text.contains("not checked")), "{audit:?}");
}

#[tokio::test]
async fn a_404_from_a_proxy_is_not_a_lost_lease() {
    let store = connect(StatusCode::OK, r#"{"minor": "25"}"#).await.unwrap();
    assert!(error_cause(&store.renew(&lease("k")).await.unwrap_err()).contains("404"));
}

#[tokio::test]
async fn a_403_is_permanent_only_once_the_server_is_ready() {
    for readiness in [StatusCode::FORBIDDEN, StatusCode::INTERNAL_SERVER_ERROR, StatusCode::OK] {
        let routes = axum::Router::new().route("/readyz", get(move || async move { readiness }));
        let store = serve(routes.fallback(async || StatusCode::FORBIDDEN)).await.unwrap();
        let error = store.acquire_one(&lease("k")).await.unwrap_err();
        assert_eq!(error.is_lasting(), readiness == StatusCode::OK, "{readiness}: {}", error_cause(&error));
    }
}

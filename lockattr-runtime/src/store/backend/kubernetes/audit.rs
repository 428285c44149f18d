//! Checks the API server's version and the connection's settings.

use std::sync::Arc;

use kube_client::Config;

use super::connection::Connection;
use crate::error::StoreError;
use crate::store::contract::{Audit, Finding, Level};

/// Fails if the server is older than 1.25, and may therefore not update the write time in `managedFields`, which would
/// make a renewed lease look expired. Returns `true` if the version was checked, and `false` if the server does not
/// report it.
pub(super) async fn check_server_version(connection: &Arc<Connection>) -> Result<bool, StoreError> {
    let response = connection.get("/version".to_owned()).await?;
    if matches!(response.status, 403 | 404) {
        return Ok(false);
    }
    // Managed services report versions such as `31+`.
    match response.success_body()?["minor"]
        .as_str()
        .and_then(|minor| minor.trim_end_matches('+').parse::<u32>().ok())
    {
        Some(..25) => Err(StoreError::refused("the cluster is too old; use 1.25 or later").lasting()),
        minor => Ok(minor.is_some()),
    }
}

pub(super) fn insecure_connection_warning(config: &Config) -> Option<&'static str> {
    if config.cluster_url.scheme_str() != Some("http") {
        let text = "TLS verification is disabled; remove `insecure-skip-tls-verify` from the kubeconfig";
        return config.accept_invalid_certs.then_some(text);
    }
    let user = &config.auth_info;
    let has_secret = user.token.is_some() || user.token_file.is_some() || user.password.is_some();
    (has_secret || user.exec.is_some() || user.auth_provider.is_some()).then_some(
        "the kubeconfig's credentials are sent without TLS, which kubectl would not do; use an `https:` server, or \
         remove the credentials",
    )
}

pub(super) async fn audit(connection: &Arc<Connection>) -> Result<Audit, StoreError> {
    let mut notes = vec!["the API servers' clocks must agree within one second plus `lock_delay`"];
    if !check_server_version(connection).await? {
        notes.push("the version was not checked: locks need Kubernetes 1.25 or later");
    }
    let mut findings: Vec<_> = notes.into_iter().map(|note| Finding::new(Level::P2, note)).collect();
    findings.extend(
        insecure_connection_warning(connection.config()).map(|text| Finding::new(Level::P2, text).urgent()),
    );
    Ok(Audit::new(Level::P2, findings))
}

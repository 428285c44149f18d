//! Checks the API server's version and the connection's settings.

use std::sync::Arc;

use kube_client::Config;

use super::connection::Connection;
use super::error::WITHHELD_CREDENTIALS;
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
    (config.accept_invalid_certs && config.cluster_url.scheme_str() != Some("http"))
        .then_some("TLS verification is disabled; remove `insecure-skip-tls-verify` from the kubeconfig")
}

pub(super) async fn audit(connection: &Arc<Connection>) -> Result<Audit, StoreError> {
    let mut notes = vec!["the API servers' clocks must agree within one second plus `lock_delay`"];
    if !check_server_version(connection).await? {
        notes.push("the version was not checked: locks need Kubernetes 1.25 or later");
    }
    notes.extend(connection.withholds_credentials.then_some(WITHHELD_CREDENTIALS));
    let mut findings: Vec<_> = notes.into_iter().map(|note| Finding::new(Level::P2, note)).collect();
    findings.extend(
        insecure_connection_warning(connection.config())
            .map(|text| Finding::new(Level::P2, text).urgent().for_setup()),
    );
    Ok(Audit::new(Level::P2, findings))
}

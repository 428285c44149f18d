//! What the cluster's version and size guarantee.

use std::sync::Arc;

use etcd_client::Client;

use super::connection::Connection;
use super::error::{FailedRequestOutcome, classify, is_denied, is_login_required, is_token_outdated};
use crate::error::StoreError;
use crate::store::contract::{Audit, Finding, Level};
use crate::store::support::audit::FEW_MEMBERS_FINDING;

/// The first release of each series in which a former leader cannot revoke leases; see etcd's issue 15247.
const FIRST_SAFE_VERSIONS: [(u32, u32, u32); 2] = [(3, 4, 31), (3, 5, 13)];

pub(super) async fn audit(connection: &Arc<Connection>) -> Result<Audit, StoreError> {
    let request = |client: Arc<Client>| async move {
        let mut is_restricted = false;
        let version = match client.maintenance_client().status().await {
            Err(error) if is_login_required(&error) || is_token_outdated(&error) => return Err(error),
            Err(error) if classify(&error) == FailedRequestOutcome::Rejected => {
                is_restricted = is_denied(&error);
                None
            }
            status => Some(status?.version().to_owned()),
        };

        // A user without permission to list the members still gets the other findings.
        let members = client.cluster_client().member_list().await.ok().map(|list| list.members().len());
        Ok((version, is_restricted, members))
    };
    let (version, is_restricted, members) = connection.send_idempotent(request).await?;

    let mut findings = Vec::new();
    if is_restricted {
        // The level is not lowered, because every release that restricts the `Status` call to root is newer than
        // `FIRST_SAFE_VERSIONS`.
        findings.push(Finding::new(
            Level::P2,
            "the version was not checked: this etcd reports it only to the root role",
        ));
    } else if version.is_none() {
        let text = "the server does not report its version; check that it is etcd 3.4.31, 3.5.13 or later";
        findings.push(Finding::new(Level::P1, text));
    }

    if members.is_none() {
        findings.push(Finding::new(Level::P2, "the cluster's size was not checked: listing members failed"));
    }
    if let Some(version) = version.filter(|version| !has_stale_leader_revocation_fix(version)) {
        let text = format!(
            "in etcd {version}, a paused former leader can revoke leases early, which allows two holders; \
             upgrade to 3.4.31, 3.5.13 or later"
        );
        findings.push(Finding::new(Level::P1, text));
    }
    if members.is_some_and(|members| members < 3) {
        findings.push(Finding::new(Level::P2, FEW_MEMBERS_FINDING));
    }

    Ok(Audit::from_findings(findings))
}

fn has_stale_leader_revocation_fix(version: &str) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-']).filter_map(|number| number.parse().ok()).collect();
    let [major, minor, patch, ..] = numbers[..] else { return false };
    let same_series = FIRST_SAFE_VERSIONS.iter().find(|safe| (safe.0, safe.1) == (major, minor));
    same_series.map_or((major, minor) > (3, 5), |safe| patch >= safe.2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_whose_former_leaders_revoke_leases_are_unsafe() {
        for (version, is_fine) in [
            ("3.4.16", false),
            ("3.4.31", true),
            ("3.5.12", false),
            ("3.5.13-rc.1", true),
            ("3.6.0", true),
            ("3.3.9", false),
            ("4.0.0", true),
            ("", false),
            ("unknown", false),
        ] {
            assert_eq!(has_stale_leader_revocation_fix(version), is_fine, "{version}");
        }
    }
}

//! Audits a ZooKeeper store: reports if the ensemble has too few voting servers to survive the failure of one.

use zookeeper_client::{Client, Error};

use super::connection::Connection;
use crate::error::StoreError;
use crate::store::contract::{Audit, Finding, Level};
use crate::store::support::audit::FEW_MEMBERS_FINDING;

pub(super) async fn audit(connection: &Connection) -> Result<Audit, StoreError> {
    let members = voting_member_count(connection).await?;
    let mut findings = Vec::new();
    if members.is_none() {
        let text = "the ensemble's size was not checked; allow reading `/zookeeper/config`";
        findings.push(Finding::new(Level::P2, text));
    }
    if members.is_some_and(|members| members < 3) {
        findings.push(Finding::new(Level::P2, FEW_MEMBERS_FINDING));
    }
    Ok(Audit::new(Level::P2, findings))
}

/// How many servers vote; `None` if this user may not read the configuration.
async fn voting_member_count(connection: &Connection) -> Result<Option<usize>, StoreError> {
    let request = |client: Client| async move {
        match client.get_config().await {
            Err(Error::NoAuth | Error::NoNode | Error::Unimplemented) => Ok(None),
            config => config.map(|(text, _)| Some(text)),
        }
    };
    let config = connection.send_idempotent(request).await?;
    let votes = |line: &&str| line.starts_with("server.") && !line.contains(":observer");
    Ok(config.map(|text| String::from_utf8_lossy(&text).lines().filter(votes).count()))
}

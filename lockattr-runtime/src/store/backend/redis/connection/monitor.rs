//! Finds the servers of a locker's leases, and checks each for a restart or a failover.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::topology::cluster::Cluster;
use super::topology::slots::hash_slot;
use super::transport::marker::{self, Findings};
use super::transport::node::Node;
use crate::error::StoreError;
use crate::lease::Lease;
use crate::rt::future::BoxFuture;
use crate::rt::sync::Mutex;
use crate::store::backend::redis::error;
use crate::store::backend::redis::queries::CHECK_SERVER;
use crate::store::contract::{Occasion, ServerMonitor};
use crate::time::Moment;

/// For how long after a holder's check its node reconnects eagerly. It outlasts a connection attempt.
const EAGER_RECONNECT_TIME: Duration = Duration::from_secs(15);
/// How many servers one check tries while a failover or a resharding sends it on.
const MAX_SERVERS_TRIED: usize = 3;

fn prefix(lease: &Lease) -> &str {
    lease.key.get(..lease.monitored_prefix_len.unwrap_or_default().into()).unwrap_or_default()
}

pub(crate) struct Monitor {
    node: Arc<Node>,
    cluster: Option<Arc<Cluster>>,
    findings: Arc<Mutex<Findings>>,
}

impl Monitor {
    pub(super) fn new(node: Arc<Node>, cluster: Option<Arc<Cluster>>) -> Self {
        Self { node, cluster, findings: Arc::default() }
    }

    /// Describes the last denial of a marker, unless it has been allowed since.
    pub(crate) fn denial(&self) -> Option<String> {
        self.findings.lock().denied_prefix.as_deref().map(marker::describe_denial)
    }

    fn known_node(&self, lease: &Lease) -> Option<Arc<Node>> {
        match &self.cluster {
            Some(cluster) => cluster.known_node_for_slot(hash_slot(&lease.key)),
            None => Some(Arc::clone(&self.node)),
        }
    }

    async fn check_server_of(&self, lease: &Lease, occasion: Occasion) -> Result<Duration, StoreError> {
        let (prefix, slot) = (prefix(lease), hash_slot(&lease.key));
        let name = format!("{prefix}{}", marker::NAME);

        for _ in 0..MAX_SERVERS_TRIED {
            let (node, key) = match &self.cluster {
                Some(cluster) => {
                    (cluster.node_for_slot(slot).await?, cluster.numbered_key_beside(&name, slot))
                }
                None => (Arc::clone(&self.node), Some(name.clone())),
            };
            let Some(key) = key else { return Ok(Duration::ZERO) };
            if occasion == Occasion::Holding {
                *node.holds_until.lock() = Moment::now() + EAGER_RECONNECT_TIME;
            }

            let (failure, has_moved) =
                match marker::check(&node, (prefix, key), occasion, &self.findings).await {
                    Ok(Ok(Some(left))) => return Ok(left),
                    Ok(Ok(None)) => continue,
                    Ok(Err(error)) => {
                        (error::to_store_error(&error, Some(&CHECK_SERVER)), error.redirect_node().is_some())
                    }
                    Err(failure) => (failure, false),
                };
            let Some(cluster) = &self.cluster else { return Err(failure) };
            let failed = (!has_moved).then(|| (slot, node.dialer.settings.addr().to_string()));
            cluster.refresh_slot_map(failed).await?;
            if !has_moved && self.known_node(lease).is_some_and(|next| Arc::ptr_eq(&next, &node)) {
                return Err(failure);
            }
        }
        Err(StoreError::refused("the servers disagree on which of them is the primary"))
    }
}

impl ServerMonitor for Monitor {
    fn known_grace(&self, lease: &Lease, occasion: Occasion) -> Option<Duration> {
        let node = self.known_node(lease)?;
        marker::known_grace(&node, &*node.open_connection()?, prefix(lease), occasion)
    }

    fn check<'a>(
        &'a self,
        leases: &'a [&'a Lease],
        occasion: Occasion,
    ) -> BoxFuture<'a, Result<Duration, StoreError>> {
        Box::pin(async move {
            if occasion == Occasion::Holding && self.findings.lock().changed_at.is_none() {
                return Ok(Duration::ZERO);
            }
            let mut one_per_marker = BTreeMap::new();
            for lease in leases {
                // An unreachable server must not hide that the request is invalid.
                if occasion == Occasion::BeforeRequest {
                    self.node.check_lock_delay(lease)?;
                }
                let node = self.known_node(lease).map(|node| Arc::as_ptr(&node).addr());
                // Without a slot map, any two keys may be on different nodes.
                one_per_marker.insert((node.ok_or(&lease.key), prefix(lease)), *lease);
            }
            let checks: Vec<_> =
                one_per_marker.into_values().map(|lease| self.check_server_of(lease, occasion)).collect();
            join_all(checks)
                .await
                .into_iter()
                .try_fold(Duration::ZERO, |longest, left| Ok(longest.max(left?)))
        })
    }

    /// Only with Sentinel does a check age. The server is then the same process, but may no longer be the primary.
    fn check_meanwhile<'a>(&'a self, lease: &'a Lease) -> Option<BoxFuture<'a, Result<(), StoreError>>> {
        let connection = self.node.open_connection().filter(|_| self.cluster.is_none())?;
        let id = marker::is_grace_over(&connection, prefix(lease)).then_some(connection.id)?;
        Some(Box::pin(async move {
            let left = self.check_server_of(lease, Occasion::BeforeRequest).await?;
            // A check that has moved on to the new primary says nothing about the request's server.
            let is_same = self.node.open_connection().is_some_and(|connection| connection.id == id);
            if left.is_zero() && is_same { Ok(()) } else { Err(StoreError::grace(left)) }
        }))
    }

    fn probe_prefix<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let number = if self.cluster.is_some() { "0" } else { "" };
            let is_denied =
                marker::is_denied(&self.node, &format!("{prefix}{}{number}", marker::NAME)).await?;
            self.findings.lock().denied_prefix = is_denied.then(|| prefix.into());
            Ok(())
        })
    }

    fn changed_at(&self) -> Moment {
        self.findings.lock().changed_at.unwrap_or_default()
    }

    fn time_since_change(&self, lease: &Lease) -> Option<Duration> {
        marker::time_since_change(&*self.known_node(lease)?.open_connection()?, prefix(lease))
    }

    fn time_to_confirm(&self, lease: &Lease, confirmed_at: Moment) -> Option<Duration> {
        // With `replicas`, even a surviving lease is not renewed until they have resynchronized, which by default takes
        // longer than the grace period. No grant succeeds until then either, and a lost lease is reported at once.
        let node = self.known_node(lease).filter(|node| node.required_replica_acks() == 0)?;
        node.open_connection()?.time_to_confirm(prefix(lease), confirmed_at)
    }
}

impl fmt::Debug for Monitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Monitor").finish_non_exhaustive()
    }
}

//! Chooses how many servers must acknowledge a write.
//!
//! For `w: "majority"`, MongoDB 8 leaves it to replication to wait for the journal, so a standalone server does not
//! wait at all. It does for `w: 1`, which a failover could roll back on any other deployment.
//!
//! Invariant: a request gets `w: 1` only if the driver has just selected a standalone server, and no earlier selection
//! has seen another type.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use mongodb::bson::Document;
use mongodb::error::{ErrorKind, Result};
use mongodb::options::{Acknowledgment, SelectionCriteria};
use mongodb::{Client, ServerType};
use tokio::time::timeout;

use super::RESPONSE_TIMEOUT;

/// Lets a request reuse its probe's connection. Waiting longer would make it queue twice for a full pool.
const MAX_PROBE_WAIT: Duration = Duration::from_millis(5);

/// The types of server that one client has seen.
#[derive(Default)]
pub(super) struct Deployment {
    /// A member of a replica set, a router or a load balancer.
    was_replicated: AtomicBool,
}

impl Deployment {
    /// The `w` for the next request. Sends no command, but like any request waits until the driver knows a server.
    ///
    /// A standalone server is checked each time, because it may be restarted as a replica set.
    pub(super) async fn acknowledgment(&self, client: &Client) -> Result<Acknowledgment> {
        if !self.was_replicated.load(Ordering::Relaxed) {
            self.was_replicated.fetch_or(!is_standalone(client).await?, Ordering::Relaxed);
        }

        let is_replicated = self.was_replicated.load(Ordering::Relaxed);
        Ok(if is_replicated { Acknowledgment::Majority } else { Acknowledgment::Nodes(1) })
    }
}

/// A selection predicate sees the servers that the client knows at this moment.
async fn is_standalone(client: &Client) -> Result<bool> {
    let found = Arc::new(OnceLock::new());
    let seen = Arc::clone(&found);
    // It accepts a standalone server, since a selection that has to wait is logged and triggers a heartbeat.
    let criteria = SelectionCriteria::Predicate(Arc::new(move |server| {
        let kind = server.server_type();
        kind != ServerType::Unknown && *seen.get_or_init(|| kind == ServerType::Standalone)
    }));

    // The driver never sends an empty command.
    let admin = client.database("admin");
    let mut probe =
        Box::pin(async move { admin.run_command(Document::new()).selection_criteria(criteria).await });
    let probed = poll_fn(|cx| match probe.as_mut().poll(cx) {
        Poll::Pending if found.get().is_none() => Poll::Pending,
        probed => Poll::Ready(probed),
    });

    // What the predicate has seen counts even if the selection has timed out in the same poll.
    match (probed.await, found.get().copied()) {
        // The probe has queued for a connection. If it were dropped, it would use up a turn of the pool, which then
        // leaves a connection idle for up to half a second.
        (Poll::Pending, Some(true)) => {
            timeout(MAX_PROBE_WAIT, tokio::spawn(timeout(RESPONSE_TIMEOUT, probe))).await.ok();
            Ok(true)
        }
        (Poll::Ready(Err(error)), None) if !matches!(*error.kind, ErrorKind::InvalidArgument { .. }) => {
            Err(error)
        }
        (_, is_standalone) => Ok(is_standalone == Some(true)),
    }
}

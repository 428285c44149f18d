//! Chooses how many servers must acknowledge a write.
//!
//! For `w: "majority"`, MongoDB 8 leaves it to replication to wait for the journal, so a standalone server does not
//! wait at all. It does for `w: 1`, which a failover could roll back on any other deployment.
//!
//! Invariant: a request gets `w: 1` only if the driver has just selected a standalone server, and no earlier selection
//! has seen another type.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use mongodb::bson::Document;
use mongodb::error::{ErrorKind, Result};
use mongodb::options::{Acknowledgment, SelectionCriteria};
use mongodb::{Client, ServerType};

/// The types of server that one client has seen.
#[derive(Default)]
pub(super) struct Deployment {
    was_standalone: AtomicBool,
    /// A member of a replica set, a router or a load balancer.
    was_replicated: AtomicBool,
}

impl Deployment {
    /// The `w` for the next request. Sends no command, but like any request waits until the driver knows a server.
    ///
    /// A standalone server is checked each time, because it may be restarted as a replica set.
    pub(super) async fn acknowledgment(self: &Arc<Self>, client: &Client) -> Result<Acknowledgment> {
        let was_replicated = || self.was_replicated.load(Ordering::Relaxed);
        if was_replicated() {
            return Ok(Acknowledgment::Majority);
        }

        // Only a selection predicate can see the servers of the application's own client. It accepts a standalone
        // server, since a selection that has to wait is logged and triggers a heartbeat. The driver then rejects the
        // empty command instead of sending it.
        let this = Arc::clone(self);
        let criteria =
            SelectionCriteria::Predicate(Arc::new(move |server| this.record(server.server_type())));
        let admin = client.database("admin");
        let mut probe = pin!(admin.run_command(Document::new()).selection_criteria(criteria).into_future());
        let probed = poll_fn(|cx| {
            let probed = probe.as_mut().poll(cx);
            // What the predicate has seen counts even if the selection has timed out in the same poll.
            if was_replicated() { Poll::Ready(None) } else { probed.map(Result::err) }
        });

        match probed.await {
            Some(error) if !matches!(*error.kind, ErrorKind::InvalidArgument { .. }) => Err(error),
            Some(_) if self.was_standalone.load(Ordering::Relaxed) => Ok(Acknowledgment::Nodes(1)),
            _ => Ok(Acknowledgment::Majority),
        }
    }

    /// Returns whether the server is standalone.
    fn record(&self, server: ServerType) -> bool {
        match server {
            ServerType::Unknown => {}
            ServerType::Standalone => self.was_standalone.store(true, Ordering::Relaxed),
            _ => self.was_replicated.store(true, Ordering::Relaxed),
        }
        server == ServerType::Standalone
    }
}

//! The grace period in a quorum. Each node has its own gate, so one that may have lost grants merely does not vote.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use crate::error::StoreError;
use crate::lease::Lease;
use crate::rt::future::BoxFuture;
use crate::store::contract::{Occasion, ServerMonitor, StoreInfo};
use crate::time::Moment;

#[derive(Debug)]
struct NodeMonitors(Vec<Arc<dyn ServerMonitor>>);

pub(super) fn of_nodes(nodes: &[StoreInfo]) -> Option<Arc<dyn ServerMonitor>> {
    let monitors: Vec<_> = nodes.iter().filter_map(|node| node.internal.monitor.clone()).collect();
    (!monitors.is_empty()).then(|| Arc::new(NodeMonitors(monitors)) as _)
}

impl ServerMonitor for NodeMonitors {
    fn known_grace(&self, _: &Lease, _: Occasion) -> Option<Duration> {
        Some(Duration::ZERO)
    }

    fn check<'a>(
        &'a self,
        leases: &'a [&'a Lease],
        occasion: Occasion,
    ) -> BoxFuture<'a, Result<Duration, StoreError>> {
        Box::pin(async move {
            let checks: Vec<_> = self.0.iter().map(|node| node.check(leases, occasion)).collect();
            join_all(checks)
                .await
                .into_iter()
                .try_fold(Duration::ZERO, |longest, left| Ok(longest.max(left?)))
        })
    }

    fn changed_at(&self) -> Moment {
        self.0.iter().map(|node| node.changed_at()).max().unwrap_or_default()
    }

    /// A lease may be on a bare majority, so one node that votes again without it is enough for a second holder.
    fn time_to_confirm(&self, lease: &Lease, confirmed_at: Moment) -> Option<Duration> {
        self.0.iter().filter_map(|node| node.time_to_confirm(lease, confirmed_at)).min()
    }
}

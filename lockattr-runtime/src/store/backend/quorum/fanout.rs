//! Sends a request to all nodes at once, and builds the error if too few respond.

use std::error::Error as _;
use std::time::Duration;

use super::round::{Late, Limit, Node, Request, Round};
use super::votes::{Answers, majority};
use super::{Quorum, options};
use crate::error::StoreError;
use crate::lease::{Lease, Released, Renewed};
use crate::rt::queue_timeout;
use crate::store::dispatch::check_fork;

/// How long a node may take to respond to a request that concerns no lease.
const LOOK: Limit = Limit { majority: Duration::from_millis(4_500), stragglers: Duration::from_secs(1) };

impl Quorum {
    pub(super) fn majority(&self) -> usize {
        majority(self.nodes.len())
    }

    /// The timeouts for a request about a lease of `ttl`.
    pub(super) fn limit(&self, ttl: Duration) -> Limit {
        options::limit(self.node_timeout, ttl)
    }

    /// The timeouts for a request that concerns no lease.
    pub(super) fn look(&self) -> Limit {
        self.node_timeout.map_or(LOOK, Limit::fixed)
    }

    /// Sends a request to all nodes, and waits for any response from a majority.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        timeouts: Limit,
        on_abandon: Late<T>,
        request: impl Fn(Node) -> Request<T>,
    ) -> Result<Vec<Result<T, StoreError>>, StoreError> {
        Ok(self.round(on_abandon, request)?.answers(timeouts, self.majority(), |_| true).await)
    }

    /// A round with a request to each node.
    pub(super) fn round<T: Send + 'static>(
        &self,
        on_abandon: Late<T>,
        request: impl Fn(Node) -> Request<T>,
    ) -> Result<Round<T>, StoreError> {
        check_fork(self.env.is_forked())?;
        let mut round = Round::new(&self.env, on_abandon);
        for node in self.nodes.iter() {
            round.add(node, &request);
        }
        Ok(round)
    }

    /// The error for a request to which too few nodes responded, or responded as needed.
    pub(super) fn failure<T>(&self, responses: &Answers<T>, what: &str) -> StoreError {
        let mut text = format!("{} of the {} stores must {what}", self.majority(), self.nodes.len());
        let (mut is_unknown, mut lasting, mut permanent) = (false, 0, 0);
        for (number, (node, response)) in (1_usize..).zip(self.nodes.iter().zip(responses)) {
            if let Err(error) = response {
                is_unknown |= error.is_unknown();
                lasting += usize::from(error.is_lasting());
                permanent += usize::from(!error.is_retryable());
                text.extend(["; store ", &number.to_string(), " (", node.name(), "): ", &why(error)]);
            }
        }
        let error = if is_unknown { StoreError::unknown(text) } else { StoreError::refused(text) };
        // If more nodes than this fail, the others are not a majority.
        let spare = self.nodes.len() - self.majority();
        if lasting > spare { error.lasting() } else { error.not_retryable_if(permanent > spare) }
    }

    /// The successful responses, if they are a majority.
    pub(super) fn enough<T>(&self, responses: Vec<Result<T, StoreError>>) -> Result<Vec<T>, StoreError> {
        if responses.iter().filter(|response| response.is_ok()).count() < self.majority() {
            return Err(self.failure(&responses, "respond"));
        }
        Ok(responses.into_iter().flatten().collect())
    }
}

/// The error's cause, without the generic message in front of it.
pub(super) fn why(error: &StoreError) -> String {
    error.source().map_or_else(String::new, ToString::to_string)
}

pub(super) fn renew(node: Node, lease: Lease) -> Request<Renewed> {
    Box::pin(async move { node.renew(&lease).await })
}

pub(super) fn release(node: Node, lease: Lease, keep: Option<Duration>) -> Request<Released> {
    // Once a majority has responded, nobody would retry a release that a member has rejected.
    Box::pin(async move { queue_timeout::scope(None, node.release(&lease, keep)).await })
}

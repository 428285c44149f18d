//! Sends a request to all nodes at once, and builds the error if too few respond.

use std::error::Error as _;
use std::time::Duration;

use super::round::{DynStore, OnAbandon, Round, RoundTimeouts, StoreFuture};
use super::votes::{Votes, majority};
use super::{Quorum, options};
use crate::error::StoreError;
use crate::lease::{Lease, Released, Renewed};
use crate::rt::queue_timeout;
use crate::store::dispatch::check_fork;

/// How long a node may take to respond to a request that concerns no lease.
const READ_TIMEOUTS: RoundTimeouts =
    RoundTimeouts { majority: Duration::from_millis(4_500), stragglers: Duration::from_secs(1) };

impl Quorum {
    pub(super) fn majority(&self) -> usize {
        majority(self.nodes.len())
    }

    /// The timeouts for a request about a lease of `ttl`.
    pub(super) fn lease_timeouts(&self, ttl: Duration) -> RoundTimeouts {
        options::round_timeouts(self.node_timeout, ttl)
    }

    /// The timeouts for a request that concerns no lease.
    pub(super) fn read_timeouts(&self) -> RoundTimeouts {
        self.node_timeout.map_or(READ_TIMEOUTS, RoundTimeouts::fixed)
    }

    /// Sends a request to all nodes, and waits for any response from a majority.
    pub(super) async fn send_to_all<T: Send + 'static>(
        &self,
        timeouts: RoundTimeouts,
        on_abandon: OnAbandon<T>,
        request: impl Fn(DynStore) -> StoreFuture<T>,
    ) -> Result<Vec<Result<T, StoreError>>, StoreError> {
        Ok(self.round(on_abandon, request)?.responses(timeouts, self.majority(), |_| true).await)
    }

    /// A round with a request to each node.
    pub(super) fn round<T: Send + 'static>(
        &self,
        on_abandon: OnAbandon<T>,
        request: impl Fn(DynStore) -> StoreFuture<T>,
    ) -> Result<Round<T>, StoreError> {
        check_fork(self.env.is_forked())?;
        let mut round = Round::new(&self.env, on_abandon);
        for node in self.nodes.iter() {
            round.add(node, &request);
        }
        Ok(round)
    }

    /// The error for a request to which too few nodes responded, or responded as needed.
    pub(super) fn no_majority_error<T>(&self, responses: &Votes<T>, what: &str) -> StoreError {
        let mut text = format!("{} of the {} stores must {what}", self.majority(), self.nodes.len());
        let (mut is_unknown, mut lasting, mut permanent) = (false, 0, 0);
        for (number, (node, response)) in (1_usize..).zip(self.nodes.iter().zip(responses)) {
            if let Err(error) = response {
                is_unknown |= error.is_unknown();
                lasting += usize::from(error.is_lasting());
                permanent += usize::from(!error.is_retryable());
                text.extend([
                    "; store ",
                    &number.to_string(),
                    " (",
                    node.name(),
                    "): ",
                    &cause_message(error),
                ]);
            }
        }
        let error = if is_unknown { StoreError::unknown(text) } else { StoreError::refused(text) };
        // If more nodes than this fail, the others are not a majority.
        let spare = self.nodes.len() - self.majority();
        if lasting > spare { error.lasting() } else { error.not_retryable_if(permanent > spare) }
    }

    /// The successful responses, if they are a majority.
    pub(super) fn require_majority<T>(
        &self,
        responses: Vec<Result<T, StoreError>>,
    ) -> Result<Vec<T>, StoreError> {
        if responses.iter().filter(|response| response.is_ok()).count() < self.majority() {
            return Err(self.no_majority_error(&responses, "respond"));
        }
        Ok(responses.into_iter().flatten().collect())
    }
}

/// The error's cause, without the generic message in front of it.
pub(super) fn cause_message(error: &StoreError) -> String {
    error.source().map_or_else(String::new, ToString::to_string)
}

pub(super) fn renew(node: DynStore, lease: Lease) -> StoreFuture<Renewed> {
    Box::pin(async move { node.renew(&lease).await })
}

pub(super) fn release(node: DynStore, lease: Lease, keep: Option<Duration>) -> StoreFuture<Released> {
    // Once a majority has responded, nobody would retry a release that a member has rejected.
    Box::pin(async move { queue_timeout::scope(None, node.release(&lease, keep)).await })
}

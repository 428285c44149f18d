//! Asks all nodes at once, and explains the failure if too few have answered.

use std::error::Error as _;
use std::time::Duration;

use super::round::{Late, Limit, Node, Request, Round};
use super::votes::{Answers, majority};
use super::{Quorum, options};
use crate::error::StoreError;
use crate::lease::{Lease, Released, Renewed};
use crate::rt::queue_timeout;
use crate::store::dispatch::check_fork;

/// How long a node may take to answer a request that concerns no lease.
const LOOK: Limit = Limit { majority: Duration::from_millis(4_500), stragglers: Duration::from_secs(1) };

impl Quorum {
    pub(super) fn majority(&self) -> usize {
        majority(self.nodes.len())
    }

    /// How long a node may take to answer about a lease of `ttl`.
    pub(super) fn limit(&self, ttl: Duration) -> Limit {
        options::limit(self.node_timeout, ttl)
    }

    /// How long a node may take to answer a request that concerns no lease.
    pub(super) fn look(&self) -> Limit {
        self.node_timeout.map_or(LOOK, Limit::fixed)
    }

    /// Asks all nodes, and waits for any response from a majority.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        limit: Limit,
        late: Late<T>,
        request: impl Fn(Node) -> Request<T>,
    ) -> Result<Vec<Result<T, StoreError>>, StoreError> {
        Ok(self.round(late, request)?.answers(limit, self.majority(), |_| true).await)
    }

    /// A round with a request to each node.
    pub(super) fn round<T: Send + 'static>(
        &self,
        late: Late<T>,
        request: impl Fn(Node) -> Request<T>,
    ) -> Result<Round<T>, StoreError> {
        check_fork(self.env.is_forked())?;
        let mut round = Round::new(&self.env, late);
        for node in self.nodes.iter() {
            round.add(node, &request);
        }
        Ok(round)
    }

    /// The failure of a request if too few nodes have answered, or too few as needed.
    pub(super) fn failure<T>(&self, answers: &Answers<T>, what: &str) -> StoreError {
        let mut text = format!("{} of the {} stores must {what}", self.majority(), self.nodes.len());
        let (mut is_unknown, mut lasting, mut permanent) = (false, 0, 0);
        for (number, (node, answer)) in (1_usize..).zip(self.nodes.iter().zip(answers)) {
            if let Err(error) = answer {
                is_unknown |= error.is_unknown();
                lasting += usize::from(error.is_lasting());
                permanent += usize::from(!error.is_retryable());
                text.extend(["; store ", &number.to_string(), " (", node.name(), "): ", &why(error)]);
            }
        }
        let error = if is_unknown { StoreError::unknown(text) } else { StoreError::refused(text) };
        // The others are no majority.
        let spare = self.nodes.len() - self.majority();
        if lasting > spare { error.lasting() } else { error.not_retryable_if(permanent > spare) }
    }

    /// The answers, if a majority has answered.
    pub(super) fn enough<T>(&self, answers: Vec<Result<T, StoreError>>) -> Result<Vec<T>, StoreError> {
        if answers.iter().filter(|answer| answer.is_ok()).count() < self.majority() {
            return Err(self.failure(&answers, "respond"));
        }
        Ok(answers.into_iter().flatten().collect())
    }
}

/// The reason alone, without the sentence in front of it.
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

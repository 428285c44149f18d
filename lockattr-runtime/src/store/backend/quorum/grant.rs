//! An acquisition: the first round asks for the lease, and a second one writes the token back or gives the lease
//! back.

use std::time::Duration;

use super::Quorum;
use super::fanout::{release, renew, why};
use super::round::{Late, Round};
use super::votes::{self, Answers, Verdict};
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Lease, Mode, Remarks, Renewed};

impl Quorum {
    pub(super) async fn grant(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        if lease.mode != Mode::Exclusive || lease.once_per.is_some() {
            return Err(StoreError::refused("a quorum supports only exclusive locks without `once_per`")
                .not_retryable());
        }
        // A node may remark that a holder has not given the key back, who could not reach this node alone.
        let lease = &Lease { remarks: Remarks::default(), ..lease.clone() };
        let sent = self.env.now();
        let late = Late::GiveBack { until: sent + lease.ttl, lease: lease.clone(), if_it: votes::may_hold };
        let answers = self
            .ask(self.limit(lease.ttl), late, |node| {
                let lease = lease.clone();
                Box::pin(async move { node.acquire(&lease).await })
            })
            .await?;
        let refusal = match votes::acquired(&answers) {
            Verdict::Granted { token, remaining } => {
                let remaining = remaining.saturating_sub(self.env.now().since(sent));
                return Ok(Acquired::Granted { token, remaining });
            }
            Verdict::WriteBack { token } => match self.write_back(lease, token, &answers).await {
                Ok(remaining) => return Ok(Acquired::Granted { token, remaining }),
                Err(failure) => Err(failure),
            },
            Verdict::Taken { remaining, holder } => Ok(Acquired::Taken { remaining, holder, queued: false }),
            Verdict::Spent => Ok(Acquired::Spent),
            Verdict::Failed => {
                let failure = self.failure(&answers, "grant the lock");
                // If no node did anything, the same owner may ask again.
                let did_any = answers.iter().any(votes::may_hold);
                Err(if did_any { StoreError::unknown(why(&failure)).retried_like(&failure) } else { failure })
            }
        };
        self.undo(lease, &answers).await;
        refusal
    }

    /// Writes `token` to the nodes that granted the lease, if they still hold it. Returns how long a majority of
    /// all nodes then keeps the lease.
    async fn write_back(
        &self,
        lease: &Lease,
        token: FencingToken,
        answers: &Answers<Acquired>,
    ) -> Result<Duration, StoreError> {
        let shortest = answers.iter().flatten().filter_map(|answer| match answer {
            Acquired::Granted { remaining, .. } => Some(*remaining),
            _ => None,
        });
        // This moves no expiry: an owner that asks twice must not get more time.
        let ttl = shortest.min().unwrap_or(lease.ttl) / 2;
        let raised = Lease { ttl, token_floor: Some(token.get()), ..lease.clone() };
        let sent = self.env.now();
        let mut round = Round::new(&self.env, Late::Forget);
        for (node, answer) in self.nodes.iter().zip(answers) {
            if matches!(answer, Ok(Acquired::Granted { .. })) {
                round.add(node, |node| renew(node, raised.clone()));
            }
        }
        let raised = round.answers(self.limit(lease.ttl), self.majority(), |one| *one != Renewed::Lost).await;
        let lasts = votes::confirmed(&raised, self.majority());
        let left = lasts.map(|lasts| lasts.saturating_sub(self.env.now().since(sent)));
        left.filter(|left| !left.is_zero()).ok_or_else(|| {
            StoreError::unknown(format!(
                "{} of the {} stores granted the lock, but no majority confirmed it in time, so it was released",
                raised.len(),
                self.nodes.len()
            ))
        })
    }

    /// Gives back what the nodes may hold for an acquisition that came to nothing.
    async fn undo(&self, lease: &Lease, answers: &Answers<Acquired>) {
        let mut round = Round::new(&self.env, Late::Finish { until: self.env.now() + lease.ttl });
        for (node, answer) in self.nodes.iter().zip(answers) {
            if votes::may_hold(answer) {
                round.add(node, |node| release(node, lease.clone(), None));
            }
        }
        let granted = answers.iter().filter(|answer| matches!(answer, Ok(Acquired::Granted { .. }))).count();
        let released = round.answers(self.limit(lease.ttl), granted, |_| true).await;
        for failure in released.iter().filter_map(|answer| answer.as_ref().err()) {
            tracing::debug!(
                error = why(failure),
                "failed to undo a grant on a quorum store; it remains until it expires"
            );
        }
    }
}

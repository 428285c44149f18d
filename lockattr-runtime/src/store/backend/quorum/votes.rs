//! Tallies the nodes' responses. No I/O.
//!
//! Invariant: only a majority of all nodes can grant, renew, lose or release a lease, however many nodes have
//! responded. Too few responses never mean that the key is held.

use std::sync::Arc;
use std::time::Duration;

use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Holder, Released, Renewed};

/// The responses to one round, in the order of the nodes. A node that timed out has an error.
pub(crate) type NodeResponses<T> = [Result<T, StoreError>];

/// How many of `nodes` are a majority. Two majorities have a node in common.
pub(crate) const fn majority_size(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// The combined result of the nodes' responses to `acquire`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AcquireVerdict {
    /// A majority of the nodes granted the lease, all with this same token.
    Granted {
        token: FencingToken,
        remaining: Duration,
    },
    /// A majority granted the lease, but no majority has the same token. `token` is the largest of them, and must be
    /// written to a majority before the caller gets it. Otherwise a later majority that excludes the node with this
    /// token could issue a smaller one.
    NeedsTokenWriteBack {
        token: FencingToken,
    },
    Taken {
        remaining: Duration,
        holder: Option<Arc<Holder>>,
    },
    Spent,
    /// Fewer than a majority responded.
    TooFewResponses,
}

pub(crate) fn tally_acquire(responses: &NodeResponses<Acquired>) -> AcquireVerdict {
    let majority = majority_size(responses.len());
    let (mut granted, mut taken, mut spent) = (Vec::new(), Vec::new(), 0);
    for response in responses.iter().flatten() {
        match response {
            Acquired::Granted { token, remaining, .. } => granted.push((*token, *remaining)),
            Acquired::Taken { remaining, holder, .. } => taken.push((*remaining, holder.clone())),
            Acquired::OtherMode { holder, .. } => taken.push((Duration::ZERO, holder.clone())),
            Acquired::Spent => spent += 1,
        }
    }

    if granted.len() >= majority {
        return verdict_for_majority_grant(&granted, majority);
    }
    if granted.len() + taken.len() + spent < majority {
        return AcquireVerdict::TooFewResponses;
    }
    if spent > 0 {
        return AcquireVerdict::Spent;
    }
    if taken.is_empty() {
        return AcquireVerdict::TooFewResponses;
    }

    let needed = majority - granted.len();
    let mut left: Vec<_> = taken.iter().map(|(remaining, _)| *remaining).collect();
    left.sort();
    AcquireVerdict::Taken {
        remaining: left[needed.min(left.len()) - 1],
        holder: most_frequent_holder(&taken),
    }
}

fn verdict_for_majority_grant(granted: &[(FencingToken, Duration)], majority: usize) -> AcquireVerdict {
    let largest = granted.iter().map(|(token, _)| *token).max().unwrap_or(FencingToken::new(0));
    let carries =
        |token: FencingToken| granted.iter().filter(|(other, _)| *other == token).count() >= majority;
    // A token that a majority shares is used even if it is not the largest, because an earlier attempt may already have
    // returned it to this owner. A node that granted the lease late may have a larger one.
    let Some((token, _)) = granted.iter().find(|(token, _)| carries(*token)) else {
        return AcquireVerdict::NeedsTokenWriteBack { token: largest };
    };
    let same = granted.iter().filter(|(other, _)| other == token).map(|(_, remaining)| *remaining);
    AcquireVerdict::Granted {
        token: *token,
        remaining: remaining_ttl_on_majority(same, majority).unwrap_or_default(),
    }
}

/// Given the time that the lease has left on each node, returns how long a majority of the nodes still holds it. `None`
/// if fewer than `majority` times are given.
fn remaining_ttl_on_majority(remaining: impl Iterator<Item = Duration>, majority: usize) -> Option<Duration> {
    let mut remaining: Vec<_> = remaining.collect();
    remaining.sort_by(|one, other| other.cmp(one));
    remaining.get(majority - 1).copied()
}

/// The holder that the most nodes report. In a tie, the one that appears first.
fn most_frequent_holder(taken: &[(Duration, Option<Arc<Holder>>)]) -> Option<Arc<Holder>> {
    let frequency = |holder: &Option<Arc<Holder>>| taken.iter().filter(|(_, other)| other == holder).count();
    let max_count = taken.iter().map(|(_, holder)| frequency(holder)).max()?;
    taken.iter().find(|(_, holder)| frequency(holder) == max_count)?.1.clone()
}

/// Tallies the responses to `renew`; `None` if there is a majority for neither a renewal nor a loss.
pub(crate) fn tally_renew(responses: &NodeResponses<Renewed>) -> Option<Renewed> {
    let majority = majority_size(responses.len());
    if let Some(remaining) = renewed_ttl_on_majority(responses, majority) {
        return Some(Renewed::Renewed { remaining });
    }
    let lost = responses.iter().filter(|response| matches!(response, Ok(Renewed::Lost))).count();
    (lost >= majority).then_some(Renewed::Lost)
}

/// How long a majority of nodes keeps the lease; `None` if too few have renewed it.
pub(crate) fn renewed_ttl_on_majority(
    responses: &NodeResponses<Renewed>,
    majority: usize,
) -> Option<Duration> {
    let remaining = responses.iter().flatten().filter_map(|response| match response {
        Renewed::Renewed { remaining } => Some(*remaining),
        Renewed::Lost => None,
    });
    remaining_ttl_on_majority(remaining, majority)
}

/// Tallies the responses to `release`; `None` if fewer than a majority responded.
pub(crate) fn tally_release(responses: &NodeResponses<Released>) -> Option<Released> {
    let majority = majority_size(responses.len());
    let count = |wanted| responses.iter().flatten().filter(|response| **response == wanted).count();
    let (released, already, not_held) =
        (count(Released::Released), count(Released::AlreadyReleased), count(Released::NotHeld));
    let silent = responses.len() - released - already - not_held;
    if silent >= majority {
        return None;
    }
    // The nodes that did not respond may have held the lease as well.
    if released > 0 && released + silent >= majority {
        return Some(Released::Released);
    }
    Some(if already >= not_held { Released::AlreadyReleased } else { Released::NotHeld })
}

/// Whether a node that gave this response to `acquire` may hold the lease.
pub(crate) fn node_may_hold_lease(response: &Result<Acquired, StoreError>) -> bool {
    match response {
        Ok(Acquired::Granted { .. }) => true,
        Ok(Acquired::Taken { .. } | Acquired::OtherMode { .. } | Acquired::Spent) => false,
        Err(error) => error.is_unknown(),
    }
}

#[cfg(test)]
#[allow(clippy::unnecessary_wraps, reason = "answers of nodes are results")]
mod tests {
    use super::*;
    use crate::lease::TakenReason;

    const SECOND: Duration = Duration::from_secs(1);

    fn granted(token: u64) -> Result<Acquired, StoreError> {
        Ok(Acquired::granted(FencingToken::new(token), SECOND))
    }

    fn held(seconds: u32, label: &str) -> Result<Acquired, StoreError> {
        let holder = Some(Arc::new(Holder::new("host", 1, label)));
        Ok(Acquired::taken(SECOND * seconds, holder, TakenReason::Busy))
    }

    fn spent() -> Result<Acquired, StoreError> {
        Ok(Acquired::Spent)
    }

    fn dead<T>() -> Result<T, StoreError> {
        Err(StoreError::refused("dead"))
    }

    fn renewal(seconds: u32) -> Result<Renewed, StoreError> {
        Ok(Renewed::Renewed { remaining: SECOND * seconds })
    }

    #[test]
    fn a_majority_counts_all_nodes_not_only_those_that_responded() {
        assert_eq!([3, 5, 7].map(majority_size), [2, 3, 4]);
        assert_eq!(
            tally_acquire(&[granted(7), granted(7), dead()]),
            AcquireVerdict::Granted { token: FencingToken::new(7), remaining: SECOND }
        );
        assert_eq!(tally_acquire(&[granted(7), dead(), dead()]), AcquireVerdict::TooFewResponses);
        assert_eq!(tally_renew(&[renewal(1), dead(), dead()]), None);
        assert_eq!(tally_renew(&[Ok(Renewed::Lost), dead(), dead()]), None);
        assert_eq!(tally_release(&[Ok(Released::Released), dead(), dead()]), None);
    }

    #[test]
    fn the_largest_token_is_written_back_unless_a_majority_has_the_same() {
        let largest = AcquireVerdict::NeedsTokenWriteBack { token: FencingToken::new(9) };
        assert_eq!(tally_acquire(&[granted(7), granted(9), granted(8), dead(), dead()]), largest);
        assert_eq!(tally_acquire(&[granted(9), granted(9), granted(8), granted(8), dead()]), largest);
        let settled = tally_acquire(&[granted(12), granted(7), granted(7), granted(9), granted(7)]);
        assert_eq!(settled, AcquireVerdict::Granted { token: FencingToken::new(7), remaining: SECOND });
    }

    #[test]
    fn a_split_vote_means_held_and_too_few_votes_mean_failure() {
        let split = tally_acquire(&[granted(1), granted(2), held(9, "a"), held(4, "b"), held(6, "b")]);
        let AcquireVerdict::Taken { remaining, holder } = split else { panic!("{split:?}") };
        assert_eq!((remaining, holder.unwrap().label.as_str()), (4 * SECOND, "b"));
        assert!(matches!(
            tally_acquire(&[held(9, "a"), held(8, "a"), held(7, "a"), dead(), dead()]),
            AcquireVerdict::Taken { remaining, .. } if remaining == 9 * SECOND
        ));
        assert_eq!(
            tally_acquire(&[held(9, "a"), held(8, "a"), dead(), dead(), dead()]),
            AcquireVerdict::TooFewResponses
        );
        assert_eq!(tally_acquire(&[dead(), dead(), dead()]), AcquireVerdict::TooFewResponses);
    }

    #[test]
    fn an_owner_spent_on_one_node_is_spent_unless_a_majority_grants_it() {
        assert_eq!(tally_acquire(&[spent(), held(1, "a"), granted(1)]), AcquireVerdict::Spent);
        assert!(matches!(tally_acquire(&[spent(), granted(1), granted(1)]), AcquireVerdict::Granted { .. }));
        assert_eq!(tally_acquire(&[spent(), dead(), dead()]), AcquireVerdict::TooFewResponses);
    }

    #[test]
    fn a_renewed_lease_lasts_as_long_as_a_majority_keeps_it() {
        let responses = [renewal(9), renewal(2), renewal(5), Ok(Renewed::Lost), dead()];
        assert_eq!(tally_renew(&responses), Some(Renewed::Renewed { remaining: 2 * SECOND }));
        let responses = [renewal(9), renewal(2), renewal(5), renewal(7), dead()];
        assert_eq!(tally_renew(&responses), Some(Renewed::Renewed { remaining: 5 * SECOND }));
    }

    #[test]
    fn a_node_error_does_not_count_as_a_vote_that_the_lease_is_lost() {
        let (lost, one) = (|| Ok(Renewed::Lost), || renewal(1));
        assert_eq!(tally_renew(&[lost(), lost(), one(), one(), dead()]), None);
        assert_eq!(tally_renew(&[lost(), lost(), lost(), one(), dead()]), Some(Renewed::Lost));
    }

    #[test]
    fn the_majority_decides_a_release_and_silent_nodes_do_not_count_against_it() {
        use Released::{AlreadyReleased as Already, NotHeld, Released as Done};
        for (responses, wanted) in [
            ([Some(Done), Some(Done), Some(Done), Some(NotHeld), Some(NotHeld)], Some(Done)),
            ([Some(Done), Some(Done), Some(Already), Some(Already), None], Some(Done)),
            ([Some(Done), Some(Done), Some(Already), Some(Already), Some(Already)], Some(Already)),
            ([Some(Done), Some(Done), Some(NotHeld), Some(NotHeld), Some(NotHeld)], Some(NotHeld)),
            ([Some(NotHeld), Some(NotHeld), Some(NotHeld), None, None], Some(NotHeld)),
            ([Some(Already), Some(Already), Some(Already), None, None], Some(Already)),
            ([Some(Done), Some(Done), None, None, None], None),
        ] {
            let given: Vec<_> = responses.iter().map(|response| response.map_or_else(dead, Ok)).collect();
            assert_eq!(tally_release(&given), wanted, "{responses:?}");
        }
    }
}

//! The actions that a client initiates. Each may happen whenever the rules allow it: on time, or as late as after a
//! process pause.

use std::time::Duration;

use super::client::{Body, Client, Phase};
use super::network::{Message, Network};
use super::system::{Bounds, far};
use crate::held::validity::{Cleanup, Due, Standing, Terms};
use crate::lock::state::retry::Retry;
use crate::options::Wait;
use crate::time::Moment;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Move {
    /// Begins an acquisition.
    Acquire,
    /// Sends the next attempt, after its backoff or earlier on a wakeup.
    AskAgain,
    /// Stops waiting for a response.
    HearNothing,
    /// The caller drops the future.
    DropFuture,
    Renew {
        ttl: Duration,
    },
    /// The body checks the lock and is about to write.
    Write,
    /// Releases the guard. After a loss, this follows dropping the body.
    Release,
}

impl Move {
    /// Whether this move sends an acquire or renew request.
    pub(super) fn asks(self) -> bool {
        matches!(self, Self::Acquire | Self::AskAgain | Self::Renew { .. })
    }
}

/// What the bounds still allow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Left {
    pub(super) owners: u8,
    pub(super) requests: u8,
}

impl Client {
    pub(super) fn moves(&self, bounds: Bounds, remaining: Left, now: Moment, moves: &mut Vec<Move>) {
        let may_send = remaining.requests > 0;
        match &self.phase {
            Phase::Idle => {
                if may_send && remaining.owners > 0 {
                    moves.push(Move::Acquire);
                }
            }
            Phase::Acquiring { sent, .. } => {
                if sent.is_some() {
                    moves.push(Move::HearNothing);
                } else if may_send {
                    moves.push(Move::AskAgain);
                }
                moves.push(Move::DropFuture);
            }
            Phase::Holding(holding) => {
                if holding.renewing.is_some() {
                    moves.push(Move::HearNothing);
                } else if may_send && holding.term.clone().due(now) == Due::Renew {
                    moves.extend(bounds.renewals().map(|ttl| Move::Renew { ttl }));
                }
                if holding.body == Body::Running && self.believes(now) {
                    moves.push(Move::Write);
                }
                // A guard is released only after its body has ended, unless the lock is lost, which may cancel the body
                // anywhere.
                if holding.body != Body::Writing {
                    moves.push(Move::Release);
                }
            }
            Phase::Lost(_) => moves.push(Move::Release),
        }
    }

    /// Performs one of [`Client::enabled_moves`].
    pub(super) fn go(&mut self, bounds: Bounds, now: Moment, network: &mut Network, action: Move) {
        match action {
            Move::Acquire => {
                self.owners += 1;
                let policy = Terms { ttl: bounds.ttl(), renews: true, max_hold: None };
                let retry = Retry::new(policy, Wait::AtMost(bounds.wait()), now);
                self.ask(bounds, retry, Cleanup::default(), now, network);
            }
            Move::AskAgain => {
                if let Phase::Acquiring { retry, state: outstanding, .. } = self.stop() {
                    self.ask(bounds, retry, outstanding, now, network);
                }
            }
            Move::HearNothing => self.hear_nothing(now, network),
            Move::DropFuture => {
                if let Phase::Acquiring { state: outstanding, .. } = self.stop() {
                    self.give_up(outstanding, network);
                }
            }
            Move::Renew { ttl } => {
                network.send(Message::Renew { owner: self.name(), ttl, awaited: true });
                if let Phase::Holding(holding) = &mut self.phase {
                    holding.renewing = Some(now);
                }
            }
            Move::Write => {
                if let Phase::Holding(holding) = &mut self.phase {
                    holding.body = Body::Writing;
                    network.send(Message::Write { token: holding.token, grant: holding.grant });
                }
            }
            Move::Release => {
                // A renewal in flight is dropped before the release is sent, but may still reach the store.
                network.forget(self.me);
                let mut outstanding = match self.stop() {
                    Phase::Holding(mut holding) => {
                        holding.term.close(now);
                        assert!(
                            holding.term.check(now) == Standing::Closed,
                            "what is given back is not held"
                        );
                        holding.state
                    }
                    Phase::Lost(outstanding) => outstanding,
                    phase => unreachable!("nothing is held in {phase:?}"),
                };
                outstanding.given_up(far());
                self.leave(self.name(), outstanding);
            }
        }
    }

    fn stop(&mut self) -> Phase {
        std::mem::replace(&mut self.phase, Phase::Idle)
    }

    fn ask(
        &mut self,
        bounds: Bounds,
        retry: Retry,
        mut outstanding: Cleanup,
        now: Moment,
        network: &mut Network,
    ) {
        outstanding.asked(far());
        let asked = if bounds.queue { now } else { Moment::default() };
        network.send(Message::Acquire { owner: self.name(), awaited: true, asked });
        self.phase = Phase::Acquiring { retry, state: outstanding, sent: Some(now) };
    }
}

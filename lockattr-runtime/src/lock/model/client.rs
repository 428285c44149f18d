//! A model client: the real state machines (`Retry`, `Outstanding`, `Validity`) inside simplified versions of the wait
//! loop, the keeper and the guard. The actions that a client initiates are in `moves.rs`.

use std::time::Duration;

use uuid::Uuid;

use super::network::{Network, Response};
use super::system::{Bounds, far_future};
use super::variants::Rules;
use crate::error::LossCause;
use crate::held::validity::{Outstanding, Status, Validity};
use crate::lease::{Owner, Released};
use crate::lock::state::retry::{AcquireRetryState, AttemptOutcome as Attempt, RetryDecision, WakeupKind};
use crate::time::Moment;

/// A compact owner: the client, and the sequence number of the owner within that client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct OwnerId {
    pub(super) client: u8,
    number: u8,
}

impl OwnerId {
    pub(super) fn owner(self) -> Owner {
        Owner::from_uuid(Uuid::from_u128(u128::from(self.client) << 8 | u128::from(self.number)))
    }

    pub(super) fn from_owner(owner: Owner) -> Self {
        let [.., client, number] = *owner.as_uuid().as_bytes();
        Self { client, number }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Client {
    pub(super) id: u8,
    /// How many owners it has created. The last is the current one.
    pub(super) owners_created: u8,
    pub(super) phase: Phase,
    /// Abandoned owners, with what the store may still hold for them. The client keeps releasing those leases.
    pub(super) abandoned: Vec<(OwnerId, Outstanding)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Idle,
    Acquiring {
        retry: AcquireRetryState,
        outstanding: Outstanding,
        /// The send time of the attempt in flight. `None` between attempts.
        sent: Option<Moment>,
    },
    Holding(Holding),
    /// The lock is lost, and the body may not be gone yet.
    Lost(Outstanding),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holding {
    pub(super) validity: Validity,
    pub(super) outstanding: Outstanding,
    pub(super) token: u64,
    pub(super) grant_number: u8,
    /// The send time of the renewal in flight.
    pub(super) renewing: Option<Moment>,
    pub(super) body: BodyState,
    /// Whether a response was lost, and a retry by the same owner returned the same grant.
    after_lost_response: bool,
}

/// The notification of a grant from the store's queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueGrant {
    pub(super) owner: OwnerId,
    pub(super) token: u64,
    pub(super) grant_number: u8,
    pub(super) sent: Moment,
}

/// The progress of the body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum BodyState {
    #[default]
    Running,
    /// It has seen that the lock is held, and is about to write, after a pause of any length.
    Writing,
    Done,
}

impl Client {
    pub(super) fn new(me: u8) -> Self {
        Self { id: me, owners_created: 0, phase: Phase::Idle, abandoned: Vec::new() }
    }

    /// The owner in use.
    pub(super) fn current_owner(&self) -> OwnerId {
        OwnerId { client: self.id, number: self.owners_created }
    }

    /// Whether its guard reports the lock as held at `now`.
    pub(super) fn considers_lock_held(&self, now: Moment) -> bool {
        matches!(&self.phase, Phase::Holding(holding) if holding.validity.clone().refresh_status(now) == Status::Held)
    }

    /// Whether the client is acquiring, holding or releasing a lease of `owner`.
    pub(super) fn tracks_owner(&self, owner: OwnerId) -> bool {
        self.uses(owner) || self.abandoned.iter().any(|(left, _)| *left == owner)
    }

    fn uses(&self, owner: OwnerId) -> bool {
        self.current_owner() == owner && self.phase != Phase::Idle
    }

    /// Whether a renewal has moved the deadline of the held lease, with leases of `ttl`.
    pub(super) fn has_renewed(&self, ttl: Duration) -> bool {
        matches!(&self.phase, Phase::Holding(Holding { validity, .. }) if validity.deadline() > validity.acquired_at() + ttl)
    }

    /// Whether the client learned of its grant only by retrying after a lost response.
    pub(super) fn recovered_lost_grant(&self) -> bool {
        matches!(self.phase, Phase::Holding(Holding { after_lost_response: true, .. }))
    }

    /// Models dropping a claim before its grant.
    pub(super) fn abandon_claim(&mut self, mut outstanding: Outstanding, network: &mut Network) {
        network.stop_awaiting(self.id);
        outstanding.on_timeout();
        self.release_in_background(self.current_owner(), outstanding);
    }

    /// Starts releasing whatever the store may hold for `owner`.
    pub(super) fn release_in_background(&mut self, owner: OwnerId, outstanding: Outstanding) {
        if !outstanding.is_clear() {
            self.abandoned.push((owner, outstanding));
            self.abandoned.sort_unstable_by_key(|(owner, _)| *owner);
        }
    }

    /// Handles the store's response to a release of `owner`.
    pub(super) fn on_release_response(&mut self, owner: OwnerId, response: Released) {
        self.abandoned.retain_mut(|(left, outstanding)| {
            if *left == owner {
                outstanding.on_released(response == Released::Released);
            }
            !outstanding.is_clear()
        });
    }

    /// Handles a timeout of the request in flight.
    pub(super) fn on_timeout(&mut self, now: Moment, network: &mut Network) {
        network.stop_awaiting(self.id);
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Acquiring { retry, mut outstanding, sent: Some(sent) } => {
                outstanding.on_timeout();
                self.on_attempt_outcome(
                    retry,
                    outstanding,
                    sent,
                    now,
                    Attempt::Failed { rolled_back: false },
                    network,
                );
            }
            Phase::Holding(mut holding) => {
                holding.renewing = None;
                holding.validity.record_renewal_failure(now, 0);
                self.phase = Phase::Holding(holding);
            }
            phase => unreachable!("nothing is waited for in {phase:?}"),
        }
    }

    /// Handles the response to the request in flight.
    pub(super) fn on_response(
        &mut self,
        rules: Rules,
        bounds: Bounds,
        now: Moment,
        network: &mut Network,
        response: Response,
    ) {
        network.stop_awaiting(self.id);
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Acquiring { retry, mut outstanding, sent: Some(sent) } => {
                let was_retried = {
                    let mut earlier = outstanding;
                    earlier.on_rejected();
                    !earlier.is_clear()
                };

                if rules.settles_all_attempts(response) {
                    outstanding = Outstanding::default();
                }
                match response {
                    Response::Granted { remaining, .. } => {
                        outstanding.on_granted(
                            far_future(),
                            bounds.ttl().saturating_sub(remaining),
                            now.since(sent),
                        );
                    }
                    Response::Held { queued } => outstanding.on_taken_or_spent(queued.then(far_future)),
                    _ => outstanding.on_taken_or_spent(None),
                }

                let attempt = match response {
                    Response::Granted { remaining, .. } => Attempt::Granted { remaining },
                    // The remaining time only determines when to retry, and the model may retry at any time.
                    Response::Held { queued } => Attempt::Taken {
                        remaining: Duration::ZERO,
                        rolled_back: false,
                        wakeup: if queued { WakeupKind::QueueGrant } else { WakeupKind::None },
                    },
                    Response::Spent => Attempt::Spent,
                    Response::Renewed { .. } | Response::Lost => unreachable!("an answer to another request"),
                };
                self.on_attempt_outcome(
                    retry,
                    outstanding,
                    rules.validity_start(sent, now),
                    now,
                    attempt,
                    network,
                );

                if let (
                    Phase::Holding(holding),
                    Response::Granted { token, grant_number: grant, is_repeat: again, .. },
                ) = (&mut self.phase, response)
                {
                    holding.token = token;
                    holding.grant_number = grant;
                    holding.after_lost_response = again && was_retried;
                }
            }
            Phase::Holding(mut holding) => {
                let sent = holding.renewing.take().expect("a renewal that is waited for");
                if let Response::Renewed { remaining } = response {
                    holding.validity.record_renewal(rules.validity_start(sent, now), now, remaining, 0);
                } else {
                    holding.validity.mark_lost(LossCause::NotOurs, now);
                }
                self.phase = Phase::Holding(holding);
                self.check_expiry(now, network);
            }
            phase => unreachable!("nothing is waited for in {phase:?}"),
        }
    }

    /// The store's queue has granted the key to `owner`.
    pub(super) fn on_queue_grant(
        &mut self,
        rules: Rules,
        now: Moment,
        network: &mut Network,
        turn: QueueGrant,
    ) {
        if !self.tracks_owner(turn.owner) {
            // Nobody waits for it.
            let mut outstanding = Outstanding::default();
            outstanding.on_renewal_stopped(far_future());
            self.release_in_background(turn.owner, outstanding);
        }

        if !self.uses(turn.owner) {
            return;
        }
        let Phase::Acquiring { retry, outstanding, sent } = &self.phase else { return };
        let Some(validity) = retry.validity_of_queue_grant(rules.validity_start(turn.sent, now), now, 0)
        else {
            return;
        };

        let mut outstanding = *outstanding;
        // Two requests can share a tick, but never a real timestamp. So a turn cannot name one that has yet to arrive.
        let answers_the_last =
            sent.is_none_or(|sent| turn.sent >= sent) && !network.carries_attempt(turn.owner);
        outstanding
            .on_queue_grant(far_future(), if answers_the_last { far_future() } else { Moment::default() });

        network.stop_awaiting(self.id);
        self.phase = Phase::Holding(Holding {
            validity,
            outstanding,
            token: turn.token,
            grant_number: turn.grant_number,
            renewing: None,
            body: BodyState::Running,
            after_lost_response: false,
        });
    }

    fn on_attempt_outcome(
        &mut self,
        mut retry: AcquireRetryState,
        outstanding: Outstanding,
        sent: Moment,
        now: Moment,
        response: Attempt,
        network: &mut Network,
    ) {
        self.phase = match retry.on_outcome(sent, now, response, 0) {
            RetryDecision::Acquired(validity) => Phase::Holding(Holding {
                validity,
                outstanding,
                token: 0,
                grant_number: 0,
                renewing: None,
                body: BodyState::Running,
                after_lost_response: false,
            }),
            RetryDecision::Retry { new_owner: false, .. } => {
                Phase::Acquiring { retry, outstanding, sent: None }
            }
            RetryDecision::Retry { new_owner: true, .. } => {
                self.abandon_claim(outstanding, network);
                self.owners_created += 1;
                Phase::Acquiring { retry, outstanding: Outstanding::default(), sent: None }
            }
            RetryDecision::GiveUp(_) => {
                self.abandon_claim(outstanding, network);
                Phase::Idle
            }
        };
    }

    /// Records that the write made under grant number `written` has arrived.
    pub(super) fn on_write_arrived(&mut self, written: u8) {
        if let Phase::Holding(Holding { grant_number: grant, body, .. }) = &mut self.phase
            && *grant == written
        {
            *body = BodyState::Done;
        }
    }

    /// Marks an expired lease as lost after a tick. The real code may only notice later, but reaches the same result.
    pub(super) fn check_expiry(&mut self, now: Moment, network: &mut Network) {
        if let Phase::Holding(holding) = &mut self.phase
            && holding.validity.refresh_status(now) != Status::Held
        {
            network.stop_awaiting(self.id);
            let outstanding = holding.outstanding;
            self.phase = Phase::Lost(outstanding);
        }
    }
}

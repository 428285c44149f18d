//! The state of one call across its attempts, and the steps of an attempt.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::attempt::{Answers, send};
use super::request::Request;
use super::wait::{NextAttempt, Queued};
use crate::error::LockError;
use crate::held::validity::{Standing, Validity};
use crate::held::{Grant, HandoffBudget};
use crate::lease::{FencingToken, Waiting};
use crate::lock::engine::claim::Claim;
use crate::lock::engine::renewal;
use crate::lock::locker::Locker;
use crate::lock::scope;
use crate::lock::state::budget;
use crate::lock::state::queue::Attempt;
use crate::lock::state::retry::{Answer, LONG_WAIT, Next, Reason, Retry};
use crate::lock::state::table::Missed;
use crate::observe;
use crate::options::Wait;
use crate::rt::future::until;
use crate::store::contract::Feature;
use crate::store::waiting::Join;
use crate::time::Moment;

/// The state that the attempts of one call share.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Acquisition<'a> {
    pub(super) locker: &'a Locker,
    pub(super) request: Request<'a>,
    pub(super) retry: Retry,
    pub(super) answers: Answers,
    /// The claim of the last attempt. The next attempt reuses it, unless it needs a new owner.
    pub(super) lease: Option<Claim>,
    /// `None` if the call does not wait.
    pub(super) queued: Option<Queued<'a>>,
    pub(super) next: NextAttempt,
    /// Whether the store's queue may grant the key to this call. Cleared once the task has missed a queue grant, since
    /// it may be polled too rarely to accept the next one in time.
    takes_turns: bool,
    pub(super) has_waited_for_own_release: bool,
    is_long_told: bool,
    /// Whether an earlier owner may have used the `once_per` window, and could not be released.
    pub(super) is_window_in_doubt: bool,
}

impl<'a> Acquisition<'a> {
    pub(super) fn new(locker: &'a Locker, request: Request<'a>) -> Self {
        let waits = request.options.wait != Wait::AtMost(Duration::ZERO);
        Self {
            locker,
            retry: Retry::new(request.terms, request.options.wait, request.started),
            answers: Answers::default(),
            lease: None,
            queued: waits.then(|| Queued::new(&locker.shared, &request)),
            next: NextAttempt { at: request.started, wakes_from: request.started },
            takes_turns: request.keys.len() == 1,
            has_waited_for_own_release: false,
            is_long_told: false,
            is_window_in_doubt: false,
            request,
        }
    }

    /// Starts the renewal task if necessary. Fails where no lease would be renewed: in a forked child, and during
    /// shutdown.
    pub(super) fn start_upkeep(&self) -> Result<(), LockError> {
        let shared = &self.locker.shared;
        if shared.env.is_forked() {
            return Err(LockError::Forked { locked: self.request.names[0].clone() });
        }
        self.refuse_closed()?;
        renewal::start(shared)
    }

    /// Fails if the running body already holds one of the keys, since it would wait for itself.
    pub(super) fn refuse_deadlock(&self) -> Result<(), LockError> {
        let Request { keys, names, mode, place: call_site, .. } = &self.request;
        for (key, name) in keys.iter().zip(names) {
            // A body that has lost the key may request it again.
            let held = scope::holder_of(self.locker.shared.store_id(), key)
                .filter(|(hold, _)| !matches!(hold.standing(), Standing::Lost(_)));
            if let Some((hold, outer)) = held {
                let (locked, outer_place) = (name.clone(), hold.place);
                let is_shared = !hold.leases[0].mode.covers(*mode);
                return Err(LockError::WouldDeadlock { locked, place: call_site, outer, outer_place, is_shared });
            }
        }
        Ok(())
    }

    /// Takes a lease that needs no request: a handoff from the previous task, or a queue grant since the last attempt.
    pub(super) fn offered(&mut self, now: Moment) -> Option<(Claim, Grant)> {
        let policy = self.request.terms;
        if let Some(handoff) = self.queued.as_ref().and_then(|queued| queued.take_handoff(policy, now)) {
            return Some(handoff);
        }
        match self.lease.as_mut()?.take_turn(&self.retry, now) {
            Ok(Some(grant)) => Some((self.lease.take()?, grant)),
            Ok(None) => None,
            Err(Missed) => {
                (self.lease, self.takes_turns) = (None, false);
                None
            }
        }
    }

    /// Sends one attempt, and returns its outcome and any tokens. `None` if a queue grant arrives before the response.
    pub(super) async fn ask(&mut self, sent: Moment) -> Option<(Answer, Vec<FencingToken>)> {
        if let Some(rejected) = self.reject_if_overloaded(sent) {
            return Some((rejected, Vec::new()));
        }
        let shared = &self.locker.shared;
        let attempt = self.queued.as_ref().map(|queued| queued.waiter.begin_attempt(&shared.queue));
        // Only the front of the local queue keeps an entry in the store's queue.
        let is_displaced = matches!(attempt, Some(Attempt { is_front: false, .. }))
            && self.lease.as_ref().is_some_and(Claim::has_place);
        let claim = self.lease_to_ask_for(attempt.as_ref().map_or(1, |attempt| self.tokens(attempt)));
        let entry_ttl = if is_displaced { Duration::ZERO } else { self.retry.stays(sent) };
        let join = attempt.map(|Attempt { is_front, .. }| Join {
            waiting: Waiting::new(self.watch(), sent, entry_ttl),
            started: self.request.started,
            deadline: self.retry.deadline(),
            is_front,
        });
        let claim = self.lease.insert(claim);
        claim.sending(sent);
        let (notify, entries) =
            self.queued.as_mut().map(|queued| (&queued.waiter.notify, &mut queued.position)).unzip();
        let result = {
            let limit = shared.timeout(self.retry.attempt_timeout(sent), claim.leases());
            let request =
                pin!(send(shared, claim.leases(), entries.zip(join), limit, self.retry.queue_timeout(sent)));
            let granted = pin!(async {
                let Some(notify) = notify.filter(|_| self.takes_turns) else { return pending().await };
                while !claim.has_turn() {
                    notify.notified().await;
                }
            });
            until(granted, request).await?
        };
        let has_timed_out = result.is_none();
        let (outcome, tokens) = self.answers.note(shared, claim.leases(), sent, result);
        claim.hears(outcome, self.answers.was_refused(outcome), sent, entry_ttl);
        if has_timed_out {
            self.explain_timeout(shared.env.now());
        }
        Some((outcome, tokens))
    }

    pub(super) fn end_attempt(&mut self, outcome: Answer, sent: Moment, now: Moment) {
        if let Some(queued) = &mut self.queued {
            let (blocked_at, response) = self.answers.for_queue(outcome);
            queued.waiter.end_attempt(&self.locker.shared.queue, blocked_at, response, sent, now);
        }
    }

    /// The ID of the watch on which the store announces a queue grant for this call. With 0 it makes no queue grant,
    /// and leaves the key free between holders.
    fn watch(&self) -> u64 {
        self.locker.shared.others.watch().filter(|_| self.takes_turns).unwrap_or_default()
    }

    /// Returns the last attempt's claim, or a new one if its token count or ranks are outdated. The claim is never
    /// replaced while the store may hold something for it.
    fn lease_to_ask_for(&mut self, tokens: u16) -> Claim {
        let shared = &self.locker.shared;
        let now = shared.env.now();
        let rank = |index| self.queued.as_ref().map_or(0, |queued| queued.waiter.rank(index, now));
        let has_ranks =
            |claim: &Claim| claim.leases().iter().enumerate().all(|(index, lease)| lease.rank == rank(index));
        let same = self
            .lease
            .take()
            .filter(|claim| !claim.is_idle() || claim.has_tokens(tokens) && has_ranks(claim));
        same.unwrap_or_else(|| {
            let wake = self.queued.as_ref().map(|queued| Arc::clone(&queued.waiter.notify));
            let leases = self.request.leases(shared.env.owner(), tokens, rank);
            Claim::new(shared, leases, &self.request.names[0], wake)
        })
    }

    /// How many fencing tokens to request: one for each local task that may get the lease by handoff.
    fn tokens(&self, attempt: &Attempt) -> u16 {
        let shared = &self.locker.shared;
        // Without queue grants, the store might not report that other processes are waiting, so the lease is not handed
        // off.
        let hands_off = attempt.behind > 0 && self.takes_turns && self.request.accepts().is_some();
        if !hands_off || !shared.store.supports(Feature::TokenBlocks) {
            return 1;
        }
        budget::block(attempt.behind, attempt.last_relay, &shared.others)
    }

    /// Decides what follows an attempt that was sent at `sent` and ended with `outcome` at `now`.
    pub(super) fn judge(&mut self, outcome: Answer, sent: Moment, now: Moment) -> Result<Next, LockError> {
        if let Some(other) = self.answers.other_mode.take() {
            return Err(self.request.contradicted(other));
        }
        match (outcome, &self.answers.failure) {
            // The next attempt would fail in the same way.
            (Answer::Failed { .. }, Some(failure)) if failure.is_lasting() => Ok(Next::GiveUp(Reason::Store)),
            // A leader election has no deadline, so the error would otherwise never be reported.
            (Answer::Failed { .. }, Some(failure))
                if self.request.options.is_campaign && !failure.is_retryable() =>
            {
                Ok(Next::GiveUp(Reason::Store))
            }
            (Answer::Failed { undone: rolled_back }, Some(failure))
                if failure.is_retryable() && failure.retry_after().is_some() =>
            {
                Ok(self.retry.throttled(now, failure, rolled_back, self.locker.shared.env.random()))
            }
            (Answer::Taken { remaining, .. }, _) if self.has_succeeded_elsewhere(remaining, now) => {
                Ok(Next::GiveUp(Reason::Busy))
            }
            _ => Ok(self.retry.answered(sent, now, outcome, self.locker.shared.env.random())),
        }
    }

    /// Accepts the lease that the store has granted with `tokens`. `None` if it was an earlier queue grant that is
    /// already being released.
    pub(super) fn keep(&mut self, mut validity: Validity, tokens: Vec<FencingToken>, now: Moment) -> Option<(Claim, Grant)> {
        let Some(claim) = self.lease.take().filter(|claim| claim.keep().is_ok()) else {
            self.takes_turns = false;
            return None;
        };
        self.spread_first_renewal(&mut validity);
        let handoff_budget = HandoffBudget::of(claim.leases(), &tokens, now);
        Some((claim, Grant { tokens, term: validity, relay: handoff_budget }))
    }

    /// Logs a failed attempt, and a wait that has become long. The caller does not see them, since more attempts follow.
    pub(super) fn tell_attempt(&mut self, outcome: Answer) {
        match (outcome, &self.answers.failure) {
            (Answer::Failed { .. }, Some(error)) => {
                let store = &*self.locker.shared.store;
                observe::acquisition_failed(&self.request.names[0], store, error, self.retry.failures());
            }
            (Answer::Taken { .. }, _) => self.log_long_wait(),
            _ => {}
        }
    }

    fn log_long_wait(&mut self) {
        let (shared, Request { names, started, .. }) = (&self.locker.shared, &self.request);
        let waited = shared.env.now().since(*started);
        if let Some((index, blocker)) = &self.answers.taken
            && waited >= LONG_WAIT
            && !self.request.options.is_campaign
            && blocker.window.is_none()
            && !std::mem::replace(&mut self.is_long_told, true)
        {
            observe::waits_long(&names[*index], shared.store.name(), waited, blocker.holder.as_deref());
        }
    }
}

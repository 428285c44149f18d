//! The state of one call across its attempts, and the steps of an attempt.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::attempt::{Attempt, AttemptHistory, send_acquire_request};
use super::done::HoldVerdict;
use super::request::LockRequest;
use super::wait::{NextAttempt, WaitQueueEntries};
use crate::error::LockError;
use crate::held::Grant;
use crate::held::validity::Status;
use crate::lease::{Mode, Waiting};
use crate::lock::engine::claim::Claim;
use crate::lock::engine::renewal;
use crate::lock::locker::Locker;
use crate::lock::scope;
use crate::lock::state::handoff_budget;
use crate::lock::state::queue::QueuePosition;
use crate::lock::state::retry::{AcquireRetryState, AttemptOutcome};
use crate::lock::state::table::{OfferExpired, OfferLength};
use crate::lock::waiting::WaitParams;
use crate::options::Wait;
use crate::rt::future::run_until_cancelled;
use crate::store::contract::Feature;
use crate::time::Moment;

/// The state that the attempts of one call share.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Acquisition<'a> {
    pub(super) locker: &'a Locker,
    pub(super) request: LockRequest<'a>,
    pub(super) retry: AcquireRetryState,
    pub(super) history: AttemptHistory,
    /// The claim of the last attempt. The next attempt reuses it, unless it needs a new owner.
    pub(super) claim: Option<Claim>,
    /// `None` if the call does not wait.
    pub(super) queue_handle: Option<WaitQueueEntries<'a>>,
    pub(super) next_attempt: NextAttempt,
    /// How long a grant from the store's queue waits for this call. `None` if the call accepts no such grant.
    offer_length: Option<OfferLength>,
    pub(super) has_waited_for_own_release: bool,
    /// How many attempts the call has made, instead of failing as busy, because a dead holder was being released.
    pub(super) attempts_after_takeover: u8,
    /// How many attempts have not counted, because the call was not being polled.
    pub(super) unpolled_attempts: u8,
    pub(super) long_wait_logged: bool,
    /// Whether the release of one of this call's earlier owners has failed, so that its unused grant may have used up
    /// the `once_per` window.
    pub(super) may_have_wasted_window: bool,
    pub(super) verdict: HoldVerdict,
    /// Whether the call has outlasted a minimum hold for which it was early.
    pub(super) was_early: bool,
}

impl<'a> Acquisition<'a> {
    pub(super) fn new(locker: &'a Locker, request: LockRequest<'a>) -> Self {
        let has_wait = request.options.wait != Wait::AtMost(Duration::ZERO);
        Self {
            locker,
            retry: AcquireRetryState::new(request.policy, request.options.wait, request.started),
            history: AttemptHistory::default(),
            claim: None,
            queue_handle: has_wait.then(|| WaitQueueEntries::new(&locker.inner, &request)),
            next_attempt: NextAttempt { at: request.started, wakeable_from: request.started },
            offer_length: (request.store_keys.len() == 1).then_some(OfferLength::Short),
            has_waited_for_own_release: false,
            attempts_after_takeover: 0,
            unpolled_attempts: 0,
            long_wait_logged: false,
            may_have_wasted_window: false,
            verdict: HoldVerdict::NotDone,
            was_early: false,
            request,
        }
    }

    /// Starts the renewal task if necessary. Fails during shutdown, when no lease would be renewed.
    pub(super) fn check_usable_and_start_renewal_task(&self) -> Result<(), LockError> {
        self.check_not_shutting_down()?;
        renewal::start_renewal_task(&self.locker.inner)
    }

    /// Fails if the running body already holds one of the keys, since the call would then wait for its own caller.
    pub(super) fn check_self_deadlock(&self) -> Result<(), LockError> {
        let LockRequest { store_keys: keys, key_names: names, mode, call_site, .. } = &self.request;
        for (key, name) in keys.iter().zip(names) {
            // A body that has lost the key may request it again.
            let held = scope::find_enclosing_hold(self.locker.inner.store_id(), key)
                .filter(|(hold, _)| !matches!(hold.status(), Status::Lost(_)));
            if let Some((hold, outer)) = held {
                let (locked, outer_place) = (name.clone(), hold.call_site);
                let is_shared = !hold.leases[0].mode.covers(*mode);
                return Err(LockError::WouldDeadlock {
                    locked,
                    place: call_site,
                    outer,
                    outer_place,
                    is_shared,
                    is_permit: matches!(mode, Mode::Permits(_)),
                });
            }
        }
        Ok(())
    }

    /// Takes a lease that has been offered to this call, so that no request is needed: a handoff from the previous
    /// local task, or a queue grant that has arrived since the last attempt.
    pub(super) fn take_offered_lease(&mut self, now: Moment) -> Option<(Claim, Grant)> {
        let policy = self.request.policy;
        if let Some(handoff) = self.queue_handle.as_ref().and_then(|queued| queued.take_handoff(policy, now))
        {
            return Some(handoff);
        }
        match self.claim.as_mut()?.take_queue_grant(&self.retry, now) {
            Ok(Some(grant)) => Some((self.claim.take()?, grant)),
            Ok(None) => None,
            Err(OfferExpired) => {
                self.on_missed_offer(now);
                None
            }
        }
    }

    /// The task's runtime may only be stalling, so the call queues once more, with a long offer. After that, it may not
    /// be polled at all, so it competes for the key without the store's queue.
    pub(super) fn on_missed_offer(&mut self, now: Moment) {
        self.claim = None;
        let queues_again = self.offer_length == Some(OfferLength::Short)
            && self.locker.inner.leases.has_long_offer(&self.request.store_keys[0], now);
        self.offer_length = queues_again.then_some(OfferLength::Long);
    }

    /// Sends one attempt. Returns `None` if a queue grant arrives before the response.
    pub(super) async fn attempt(&mut self, sent: Moment) -> Option<Attempt> {
        let releases_before = self.locker.inner.leases.finished_release_count();
        if let Some(outcome) = self.reject_if_overloaded(sent) {
            return Some(Attempt { sent, releases_before, outcome, tokens: Vec::new(), was_unpolled: false });
        }
        let inner = &self.locker.inner;
        let position =
            self.queue_handle.as_ref().map(|queued| queued.waiter.begin_attempt(&inner.wait_queues));
        // Only the front of the local queue keeps an entry in the store's queue. A call that has an entry but is no
        // longer the front gives it up, by requesting an entry TTL of zero.
        let is_displaced = matches!(position, Some(QueuePosition { is_front: false, .. }))
            && self.claim.as_ref().is_some_and(Claim::is_in_store_queue);
        let claim =
            self.claim_for_attempt(position.as_ref().map_or(1, |position| self.token_block_size(position)));
        let entry_ttl = if is_displaced { Duration::ZERO } else { self.retry.queue_entry_ttl(sent) };
        let params = position.map(|QueuePosition { is_front, .. }| WaitParams {
            waiting: Waiting::new(self.queue_grant_watch_id(), sent, entry_ttl),
            started: self.request.started,
            deadline: self.retry.deadline(),
            is_front,
            is_campaign: self.request.options.is_campaign,
            min_hold: self.request.options.min_hold,
        });
        let claim = self.claim.insert(claim);
        let (notify, entries) = self
            .queue_handle
            .as_mut()
            .map(|queued| (&queued.waiter.notify, &mut queued.store_entries))
            .unzip();
        let mut deadline =
            sent + inner.extend_timeout_for_slow_store(self.retry.attempt_timeout(sent), claim.leases());
        let result = {
            let (leases, in_flight) = claim.begin_attempt(sent);
            let request = pin!(send_acquire_request(
                inner,
                leases,
                in_flight,
                entries.zip(params),
                sent,
                &mut deadline,
                self.retry.queue_timeout(sent)
            ));
            let notify = notify.filter(|_| self.offer_length.is_some());
            let granted = pin!(async move {
                let Some(notify) = notify else { return pending().await };
                while !inner.leases.has_left_requested_stage(leases[0].owner) {
                    notify.notified().await;
                }
            });
            run_until_cancelled(granted, request).await?
        };
        // Borrowed again, so that the future of a waiter does not have to store it.
        let inner = &self.locker.inner;
        let has_timed_out = result.is_none();
        let now = inner.env.now();
        let (outcome, tokens) =
            self.history.record_result(inner, &self.request, claim.leases(), sent, result);
        if has_timed_out {
            claim.drop_unanswered_attempt();
            self.attribute_timeout_to_overload(now);
        } else {
            claim.on_response(outcome, self.history.failed_without_effect(outcome), sent, now, entry_ttl);
        }
        let was_unpolled = now > deadline && self.has_failed_unpolled(outcome, sent, deadline, now);
        let tokens = if was_unpolled { Vec::new() } else { tokens };
        Some(Attempt { sent, releases_before, outcome, tokens, was_unpolled })
    }

    pub(super) fn record_attempt_in_wait_queue(
        &mut self,
        outcome: AttemptOutcome,
        sent: Moment,
        now: Moment,
    ) {
        if let Some(queued) = &mut self.queue_handle {
            let (blocked_at, response) = self.history.blocked_key_and_response_for_waiters(outcome);
            queued
                .waiter
                .end_unsuccessful_attempt(&self.locker.inner.wait_queues, blocked_at, response, sent, now);
        }
    }

    /// The ID of the watch on which the store announces a queue grant for this call. Returns 0 if the call has no watch
    /// or accepts no queue grants. The store then makes no queue grant, and leaves the key free between holders.
    fn queue_grant_watch_id(&self) -> u64 {
        self.locker.inner.contention.watch_id().filter(|_| self.offer_length.is_some()).unwrap_or_default()
    }

    /// Returns the claim for the next attempt. The last attempt's claim is reused, unless it reserves fewer than
    /// `tokens` fencing tokens and the store cannot be holding anything for its owner.
    fn claim_for_attempt(&mut self, tokens: u16) -> Claim {
        let inner = &self.locker.inner;
        let same = self
            .claim
            .take()
            .filter(|claim| !claim.has_nothing_outstanding() || claim.requests_at_least_n_tokens(tokens));
        let mut claim = same.unwrap_or_else(|| {
            let wake = self.queue_handle.as_ref().map(|queued| Arc::clone(&queued.waiter.notify));
            let claim = Claim::new(
                inner,
                self.request.build_leases(self.locker, inner.env.generate_owner(), tokens),
                &self.request.key_names[0],
                wake,
                self.offer_length.unwrap_or_default(),
            );
            self.add_to_journal_if_eligible(claim.leases());
            claim
        });
        if let Some(queued) = self.queue_handle.as_ref().filter(|_| self.request.store_keys.len() > 1) {
            let now = inner.env.now();
            claim.set_ranks(|index| queued.waiter.key_rank(index, now));
        }
        claim
    }

    /// How many fencing tokens to request: one for each local task that may get the lease by handoff.
    fn token_block_size(&self, position: &QueuePosition) -> u16 {
        let inner = &self.locker.inner;
        // A call that accepts no queue grants does not hand its lease off, because the store might not report that
        // other processes are waiting for the key.
        let hands_off = position.waiters_behind > 0
            && self.offer_length.is_some()
            && self.request.handoff_requirements().is_some();
        if !hands_off || !inner.store.supports(Feature::TokenBlocks) {
            return 1;
        }
        handoff_budget::token_block_size(
            position.waiters_behind, position.last_handoff_span, &inner.contention,
        )
    }
}

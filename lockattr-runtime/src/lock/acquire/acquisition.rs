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

/// A request on its way to a lock: what its attempts share.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Acquisition<'a> {
    pub(super) locker: &'a Locker,
    pub(super) request: Request<'a>,
    pub(super) retry: Retry,
    pub(super) answers: Answers,
    /// The lease of the last attempt. The next one asks for it again, unless that needs a new owner.
    pub(super) lease: Option<Claim>,
    /// `None` if the call does not wait.
    pub(super) queued: Option<Queued<'a>>,
    pub(super) next: NextAttempt,
    /// Whether the store's queue may grant the key. A task that has missed a grant may be polled too rarely to take
    /// the next one in time.
    takes_turns: bool,
    pub(super) has_waited_for_own_release: bool,
    /// Whether the log says already that this request waits for long.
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

    /// Starts what renews the lease. Fails where nothing would renew it: in a forked child, and once the locker shuts down.
    pub(super) fn start_upkeep(&self) -> Result<(), LockError> {
        let shared = &self.locker.shared;
        if shared.env.is_forked() {
            return Err(LockError::Forked { locked: self.request.names[0].clone() });
        }
        self.refuse_closed()?;
        renewal::start(shared)
    }

    /// Refuses a key that the running body holds, and would wait for in vain.
    pub(super) fn refuse_deadlock(&self) -> Result<(), LockError> {
        let Request { keys, names, mode, place, .. } = &self.request;
        for (key, name) in keys.iter().zip(names) {
            // A body that has lost the key may ask for it again.
            let held = scope::holder_of(self.locker.shared.store_id(), key)
                .filter(|(hold, _)| !matches!(hold.standing(), Standing::Lost(_)));
            if let Some((hold, outer)) = held {
                let (locked, outer_place) = (name.clone(), hold.place);
                let is_shared = !hold.leases[0].mode.covers(*mode);
                return Err(LockError::WouldDeadlock { locked, place, outer, outer_place, is_shared });
            }
        }
        Ok(())
    }

    /// A lease that needs no request: the task before has left it, or the store's queue has granted it since the last one.
    pub(super) fn offered(&mut self, now: Moment) -> Option<(Claim, Grant)> {
        let terms = self.request.terms;
        if let Some(left) = self.queued.as_ref().and_then(|queued| queued.take_handoff(terms, now)) {
            return Some(left);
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

    /// Sends one request and returns its answer. `None` if the store's queue has granted the key before that.
    pub(super) async fn ask(&mut self, sent: Moment) -> Option<(Answer, Vec<FencingToken>)> {
        if let Some(rejected) = self.reject_if_overloaded(sent) {
            return Some((rejected, Vec::new()));
        }
        let shared = &self.locker.shared;
        let attempt = self.queued.as_ref().map(|queued| queued.waiter.begin_attempt(&shared.queue));
        // Only the front keeps a place in the store's queue.
        let is_displaced = matches!(attempt, Some(Attempt { is_front: false, .. }))
            && self.lease.as_ref().is_some_and(Claim::has_place);
        let lease = self.lease_to_ask_for(attempt.as_ref().map_or(1, |attempt| self.tokens(attempt)));
        let stays = if is_displaced { Duration::ZERO } else { self.retry.stays(sent) };
        let join = attempt.map(|Attempt { is_front, .. }| Join {
            waiting: Waiting::new(self.watch(), sent, stays),
            started: self.request.started,
            deadline: self.retry.deadline(),
            is_front,
        });
        let lease = self.lease.insert(lease);
        lease.sending(sent);
        let (notify, position) =
            self.queued.as_mut().map(|queued| (&queued.waiter.notify, &mut queued.position)).unzip();
        let said = {
            let limit = shared.timeout(self.retry.attempt_timeout(sent), lease.leases());
            let request =
                pin!(send(shared, lease.leases(), position.zip(join), limit, self.retry.queue_timeout(sent)));
            let granted = pin!(async {
                let Some(notify) = notify.filter(|_| self.takes_turns) else { return pending().await };
                while !lease.has_turn() {
                    notify.notified().await;
                }
            });
            until(granted, request).await?
        };
        let has_timed_out = said.is_none();
        let (answer, tokens) = self.answers.note(shared, lease.leases(), sent, said);
        lease.hears(answer, self.answers.was_refused(answer), sent, stays);
        if has_timed_out {
            self.explain_timeout(shared.env.now());
        }
        Some((answer, tokens))
    }

    pub(super) fn end_attempt(&mut self, answer: Answer, sent: Moment, now: Moment) {
        if let Some(queued) = &mut self.queued {
            let (blocked_at, response) = self.answers.for_queue(answer);
            queued.waiter.end_attempt(&self.locker.shared.queue, blocked_at, response, sent, now);
        }
    }

    /// Where the store announces a grant for this call. With 0 it makes none, and leaves the key free between holders.
    fn watch(&self) -> u64 {
        self.locker.shared.others.watch().filter(|_| self.takes_turns).unwrap_or_default()
    }

    /// The lease of the last attempt, or a new one if its tokens or ranks are outdated. While the store may hold something for the
    /// last one, it must stay the same.
    fn lease_to_ask_for(&mut self, tokens: u16) -> Claim {
        let shared = &self.locker.shared;
        let now = shared.env.now();
        let rank = |index| self.queued.as_ref().map_or(0, |queued| queued.waiter.rank(index, now));
        let has_ranks =
            |claim: &Claim| claim.leases().iter().enumerate().all(|(index, lease)| lease.rank == rank(index));
        let same = self
            .lease
            .take()
            .filter(|lease| !lease.is_idle() || lease.has_tokens(tokens) && has_ranks(lease));
        same.unwrap_or_else(|| {
            let wake = self.queued.as_ref().map(|queued| Arc::clone(&queued.waiter.notify));
            let leases = self.request.leases(shared.env.owner(), tokens, rank);
            Claim::new(shared, leases, &self.request.names[0], wake)
        })
    }

    /// How many tokens to request: one for each task of this process that may take the lease over without
    /// asking the store.
    fn tokens(&self, attempt: &Attempt) -> u16 {
        let shared = &self.locker.shared;
        // Without a turn of its own, the store's queue might not say that other processes wait. So this lease is not passed on.
        let hands_off = attempt.behind > 0 && self.takes_turns && self.request.accepts().is_some();
        if !hands_off || !shared.store.supports(Feature::TokenBlocks) {
            return 1;
        }
        budget::block(attempt.behind, attempt.last_relay, &shared.others)
    }

    /// What to do after the answer that came at `now` to the request that was sent at `sent`.
    pub(super) fn judge(&mut self, answer: Answer, sent: Moment, now: Moment) -> Result<Next, LockError> {
        if let Some(other) = self.answers.other_mode.take() {
            return Err(self.request.contradicted(other));
        }
        match (answer, &self.answers.failure) {
            // The next attempt would fail in the same way.
            (Answer::Failed { .. }, Some(failure)) if failure.is_lasting() => Ok(Next::GiveUp(Reason::Store)),
            // A campaign has no deadline at which to report it.
            (Answer::Failed { .. }, Some(failure))
                if self.request.options.is_campaign && !failure.is_retryable() =>
            {
                Ok(Next::GiveUp(Reason::Store))
            }
            (Answer::Failed { undone }, Some(failure))
                if failure.is_retryable() && failure.retry_after().is_some() =>
            {
                Ok(self.retry.throttled(now, failure, undone, self.locker.shared.env.random()))
            }
            (Answer::Taken { remaining, .. }, _) if self.has_succeeded_elsewhere(remaining, now) => {
                Ok(Next::GiveUp(Reason::Busy))
            }
            _ => Ok(self.retry.answered(sent, now, answer, self.locker.shared.env.random())),
        }
    }

    /// The lease that the store has granted with these `tokens`. `None` if its queue had granted it before, and it goes
    /// back already.
    pub(super) fn keep(&mut self, mut term: Validity, tokens: Vec<FencingToken>, now: Moment) -> Option<(Claim, Grant)> {
        let Some(lease) = self.lease.take().filter(|lease| lease.keep().is_ok()) else {
            self.takes_turns = false;
            return None;
        };
        self.spread_first_renewal(&mut term);
        let relay = HandoffBudget::of(lease.leases(), &tokens, now);
        Some((lease, Grant { tokens, term, relay }))
    }

    /// Logs a failed attempt, and a wait that has become long. The caller does not see them, since more attempts follow.
    pub(super) fn tell_attempt(&mut self, answer: Answer) {
        match (answer, &self.answers.failure) {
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
        if let Some((index, obstacle)) = &self.answers.taken
            && waited >= LONG_WAIT
            && !self.request.options.is_campaign
            && obstacle.window.is_none()
            && !std::mem::replace(&mut self.is_long_told, true)
        {
            observe::waits_long(&names[*index], shared.store.name(), waited, obstacle.holder.as_deref());
        }
    }
}

//! Taking a lock that the store has to grant: ask, see what the answer means, and wait to ask again.

mod admission;
mod attempt;
mod end;
mod line;
pub(crate) mod reentry;
pub(crate) mod request;
mod turn;

use std::panic::Location;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use self::attempt::{Answers, send};
use self::line::Ticket;
use self::request::Request;
use self::turn::Places;
use super::engine::claim::Claim;
use super::engine::renewal;
use super::guard::Guard;
use super::locker::Locker;
use super::scope;
use super::state::budget;
use super::state::retry::{Answer, LONG_WAIT, Next, Reason, Retry};
use super::state::table::Missed;
use crate::error::{LockError, Locked};
use crate::held::validity::{Standing, Validity};
use crate::held::{Grant, HandoffBudget};
use crate::lease::{FencingToken, Mode, Waiting};
use crate::observe;
use crate::options::{LockOptions, Wait};
use crate::rt::future::until;
use crate::store::contract::Feature;
use crate::time::Moment;

/// A request on its way to a lock: what its attempts share.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
struct Acquisition<'a> {
    locker: &'a Locker,
    request: Request<'a>,
    retry: Retry,
    answers: Answers,
    /// The lease of the last attempt. The next one asks for it again, unless that needs a new owner.
    lease: Option<Claim>,
    /// The place in the line of this process, once the request stands there.
    ticket: Option<Ticket>,
    places: Option<Box<Places>>,
    /// Whether the store's queue may grant the key. A task that has missed a grant may be polled too rarely to take
    /// the next one in time.
    takes_turns: bool,
    has_waited_for_own_release: bool,
    /// Whether the log says already that this request waits for long.
    is_long_told: bool,
    /// Whether an earlier owner may have used the `once_per` window, and could not be released.
    is_window_in_doubt: bool,
}

impl Locker {
    /// Takes all of `keys` anew, which were requested at `started`.
    pub(super) async fn take_anew(
        &self,
        keys: Vec<Locked>,
        options: &LockOptions,
        place: &'static Location<'static>,
        started: Moment,
    ) -> Result<Guard, LockError> {
        let shared = &self.shared;
        let mut acquisition = Acquisition::new(self, Request::new(self, keys, options, place, started)?);
        acquisition.start_upkeep()?;
        acquisition.refuse_deadlock()?;
        // A request that may share the key with its holders asks the store before it stands in line. In line
        // it might wait for a key that it could have at once. For a permit, it may ask the waitlist instead.
        if acquisition.waits() && acquisition.request.mode == Mode::Exclusive {
            acquisition.ticket = Some(acquisition.wait_in_line().await?);
            if let Some(at) = acquisition.first_at() {
                acquisition.pause(at, true).await?;
            }
        }
        if acquisition.waits() && acquisition.request.mode != Mode::Shared {
            acquisition.yield_to_waiters().await?;
        }
        let (lease, grant) = loop {
            let (sent, settled) = (shared.env.now(), shared.leases.settled());
            if let Some(offered) = acquisition.offered(sent) {
                break offered;
            }
            #[cfg(feature = "cron")]
            acquisition.check_interval(sent)?;
            let Some((mut answer, tokens)) = acquisition.ask(sent).await else { continue };
            if tokens.len() > 1 && acquisition.is_near_capacity() {
                // Boxed, so that the futures of requests for one key stay small.
                answer = Box::pin(acquisition.reject_unless_renewable()).await.unwrap_or(answer);
            }
            let now = shared.env.now();
            match acquisition.judge(answer, sent, now)? {
                Next::Enter(term) => {
                    if let Some(kept) = acquisition.keep(term, tokens, now) {
                        break kept;
                    }
                }
                Next::Again { at, fresh } => acquisition.wait_to_ask_again(answer, at, fresh).await?,
                Next::GiveUp(Reason::Busy) if !acquisition.has_waited_for_own_release => {
                    Box::pin(acquisition.wait_for_own_release(answer, settled)).await?;
                }
                Next::GiveUp(reason) => return Err(acquisition.failed(reason)),
            }
        };
        acquisition.granted(lease, grant)
    }
}

impl<'a> Acquisition<'a> {
    fn new(locker: &'a Locker, request: Request<'a>) -> Self {
        Self {
            locker,
            retry: Retry::new(request.terms, request.options.wait, request.started),
            answers: Answers::default(),
            lease: None,
            ticket: None,
            places: None,
            takes_turns: request.keys.len() == 1,
            has_waited_for_own_release: false,
            is_long_told: false,
            is_window_in_doubt: false,
            request,
        }
    }

    /// Starts what renews the lease. Fails where nothing would renew it: in a forked child, and once the locker shuts down.
    fn start_upkeep(&self) -> Result<(), LockError> {
        let shared = &self.locker.shared;
        if shared.env.is_forked() {
            return Err(LockError::Forked { locked: self.request.names[0].clone() });
        }
        self.refuse_closed()?;
        renewal::start(shared)
    }

    /// Refuses a key that the running body holds, and would wait for in vain.
    fn refuse_deadlock(&self) -> Result<(), LockError> {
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

    fn waits(&self) -> bool {
        self.request.options.wait != Wait::AtMost(Duration::ZERO)
    }

    /// A lease that needs no request: the task before has left it, or the store's queue has granted it since the last one.
    fn offered(&mut self, now: Moment) -> Option<(Claim, Grant)> {
        let terms = self.request.terms;
        if let Some(left) = self.ticket.as_ref().and_then(|ticket| ticket.take_left(terms, now)) {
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
    async fn ask(&mut self, sent: Moment) -> Option<(Answer, Vec<FencingToken>)> {
        if let Some(rejected) = self.reject_if_overloaded(sent) {
            self.ticket.as_ref().inspect(|ticket| ticket.asks(sent));
            self.tell_line(rejected);
            return Some((rejected, Vec::new()));
        }
        let shared = &self.locker.shared;
        let lease = self.lease_to_ask_for();
        let lease = self.lease.insert(lease);
        lease.sending(sent);
        let stays = self.retry.stays(sent);
        let waiting = self.ticket.as_ref().map(|ticket| {
            ticket.asks(sent);
            // The store's queue grants nothing to a waiter with number 0. The store then leaves the key free for a
            // moment between two holders, so that this waiter has a chance too.
            let watch = shared.others.watch().filter(|_| self.takes_turns).unwrap_or_default();
            Waiting::new(watch, sent, stays)
        });
        let said = {
            let request = pin!({
                let limit = shared.timeout(self.retry.attempt_timeout(sent), lease.leases());
                send(shared, lease.leases(), waiting, limit, self.retry.queue_timeout(sent))
            });
            match self.ticket.as_ref().filter(|_| self.takes_turns) {
                Some(ticket) => until(pin!(ticket.until(|| lease.has_turn())), request).await?,
                None => request.await,
            }
        };
        let has_timed_out = said.0.is_none();
        let (answer, tokens) = self.answers.note(shared, lease.leases(), sent, said);
        lease.hears(answer, self.answers.was_refused(answer), sent, stays);
        if has_timed_out {
            self.explain_timeout(shared.env.now());
        }
        self.tell_line(answer);
        Some((answer, tokens))
    }

    fn tell_line(&self, answer: Answer) {
        if let Some(ticket) = &self.ticket {
            let (seen, blocked_by) = self.answers.to_tell(answer);
            ticket.line.tell(seen, blocked_by);
        }
    }

    /// The lease of the last attempt, or a new one if more tokens are needed. While the store may hold something for the
    /// last one, it must stay the same.
    fn lease_to_ask_for(&mut self) -> Claim {
        let (shared, tokens) = (&self.locker.shared, self.tokens());
        let same = self.lease.take().filter(|lease| !lease.is_idle() || lease.has_tokens(tokens));
        same.unwrap_or_else(|| {
            let wake = self.ticket.as_ref().map(|ticket| Arc::clone(&ticket.wake));
            let leases = self.request.leases(shared.env.owner(), tokens);
            Claim::new(shared, leases, &self.request.names[0], wake)
        })
    }

    /// How many tokens to request: one for each task of this process that may take the lease over without
    /// asking the store.
    fn tokens(&self) -> u16 {
        let shared = &self.locker.shared;
        let Some(ticket) = self.ticket.as_ref().filter(|_| self.request.wish().is_some()) else { return 1 };
        let (behind, lasted) = ticket.line.behind();
        // Without a turn of its own, the store's queue might not say that other processes wait. So this lease is not passed on.
        if behind == 0 || !self.takes_turns || !shared.store.supports(Feature::TokenBlocks) {
            return 1;
        }
        budget::block(behind, lasted, &shared.others)
    }

    /// What to do after the answer that came at `now` to the request that was sent at `sent`.
    fn judge(&mut self, answer: Answer, sent: Moment, now: Moment) -> Result<Next, LockError> {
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
    fn keep(&mut self, mut term: Validity, tokens: Vec<FencingToken>, now: Moment) -> Option<(Claim, Grant)> {
        let Some(lease) = self.lease.take().filter(|lease| lease.keep().is_ok()) else {
            self.takes_turns = false;
            return None;
        };
        self.spread_first_renewal(&mut term);
        let relay = HandoffBudget::of(lease.leases(), &tokens, now);
        Some((lease, Grant { tokens, term, relay }))
    }

    /// Waits until it is time for the next attempt: `at`, or sooner. A `fresh` one is for a new owner.
    async fn wait_to_ask_again(&mut self, answer: Answer, at: Moment, fresh: bool) -> Result<(), LockError> {
        self.tell_attempt(answer);
        if fresh {
            self.discard_lease().await;
        }
        if self.join_waitlist(answer) {
            return Box::pin(self.wait_for_turn()).await;
        }
        let is_taken = matches!(answer, Answer::Taken { .. });
        if is_taken && self.waits() && self.ticket.is_none() {
            // Boxed, so that the futures of requests that share no key stay small.
            self.ticket = Some(Box::pin(self.wait_in_line()).await?);
        }
        // A hint says that the key was given back. After any answer but "taken" we gave it back ourselves, and such a
        // hint must not wake us.
        let listens = is_taken || self.lease.as_ref().is_some_and(Claim::has_place);
        self.pause(at, listens).await
    }

    /// Logs a failed attempt, and a wait that has become long. The caller does not see them, since more attempts follow.
    fn tell_attempt(&mut self, answer: Answer) {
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

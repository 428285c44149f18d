//! A waiter's ticket for the line of its process, and the pauses of a request: until it is the head of its line, and
//! between two attempts.
//!
//! Invariants: a waiter that goes away, in whatever way, passes its turn on. One that is not polled does not keep those
//! behind it from a free key for long. A request whose time runs out in line reports what the store last told the head. If
//! the store has told the head nothing, the request asks the store itself.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::Acquisition;
use crate::error::LockError;
use crate::held::Grant;
use crate::held::validity::Terms;
use crate::lease::{Holder, Mode};
use crate::lock::engine::claim::Claim;
use crate::lock::engine::shared::Shared;
use crate::lock::engine::wakeups;
use crate::lock::state::retry::{Answer, Reason, full_jitter};
use crate::lock::state::table::Offer;
use crate::lock::state::waiters::{Kind, Line, Obstacle, QUIET, Seen};
use crate::options::Wait;
use crate::rt::executor;
use crate::rt::future::{either, until};
use crate::store::contract::Feature;
use crate::time::Moment;

/// How long a release may take before its key counts as busy for this process too.
const GIVEN_BACK: Duration = Duration::from_secs(1);

/// A place in a line. Dropping it leaves the line.
pub(super) struct Ticket {
    shared: Arc<Shared>,
    pub(super) line: Arc<Line>,
    number: u64,
    pub(super) wake: Arc<Notify>,
}

impl Ticket {
    /// The waiter is about to ask the store at `now`.
    pub(super) fn asks(&self, now: Moment) {
        self.line.asks(self.number, now);
    }

    /// The lease that the task before has left for this one, if that is in time.
    pub(super) fn take_left(&self, terms: Terms, now: Moment) -> Option<(Claim, Grant)> {
        let owner = self.line.take_left(self.number)?;
        let Ok(Some(Offer::ByTask(hold, grant))) = self.shared.leases.take(owner) else { return None };
        let lease = Claim::left_by(&self.shared, &hold);
        let term = grant.term.passed_on(terms, now);
        grant.term.is_fresh(now).then_some((lease, Grant { term, ..grant }))
    }

    /// Waits until `has_come` is true. If the waiter was woken for something else, it is woken for that again.
    pub(super) async fn until(&self, has_come: impl Fn() -> bool) {
        struct Hinted<'a>(&'a Notify, bool);
        impl Drop for Hinted<'_> {
            fn drop(&mut self) {
                if self.1 {
                    self.0.notify_one();
                }
            }
        }
        let mut hinted = Hinted(&self.wake, false);
        while !has_come() {
            self.wake.notified().await;
            hinted.1 = true;
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        // In a forked child, a thread that had locked the queue is not there to unlock it.
        if self.shared.env.is_forked() {
            return;
        }
        if let Some(owner) = self.shared.queue.leave(&self.line, self.number, self.shared.env.now())
            && let Ok(Some(Offer::ByTask(hold, _))) = self.shared.leases.take(owner)
        {
            // Nobody takes over the lease that was left here.
            drop(Claim::left_by(&self.shared, &hold));
        }
    }
}

impl Acquisition<'_> {
    /// Joins the process's line for the keys and waits until this request is to ask the store.
    pub(super) async fn wait_in_line(&self) -> Result<Ticket, LockError> {
        let (shared, request) = (&self.locker.shared, &self.request);
        executor::mark();
        let kind = if executor::blocked().is_some() { Kind::Blocking } else { request.kind() };
        let (line, number, wake) = shared
            .queue
            .join(&request.keys, kind, request.wish(), self.locker.max_waiters, shared.env.now())
            .map_err(|waiting| LockError::QueueFull { locked: request.names[0].clone(), waiting })?;
        let ticket = Ticket { shared: Arc::clone(shared), line, number, wake };
        shared.tell_waiting();
        wakeups::start(shared);
        let deadline = match request.options.wait {
            Wait::AtMost(limit) => request.started + limit,
            Wait::Forever => Moment::NEVER,
        };
        loop {
            let closed = shared.closed.notified();
            self.refuse_closed()?;
            // The store refuses this request at once, which need not wait for that behind others.
            if ticket.line.is_spent_until_after(deadline) {
                return Ok(ticket);
            }
            let look = shared.env.sleep_until(deadline.min(shared.env.now() + QUIET));
            let is_head = until(either(pin!(closed), look), pin!(ticket.wake.notified())).await.is_some();
            self.refuse_closed()?;
            let now = shared.env.now();
            if is_head || ticket.line.has_to_ask(ticket.number, now) {
                return Ok(ticket);
            }
            if deadline <= now {
                break;
            }
        }
        let (seen, index) = ticket.line.seen(shared.env.now());
        Err(match seen {
            Seen::Failed(source) => self.store_failed(source),
            Seen::Taken(obstacle) => request.busy(index, obstacle, shared.env.now()),
            // Nobody knows yet whether the key is taken, so this request asks the store once.
            Seen::Nothing => return Ok(ticket),
        })
    }

    /// When to ask the store for the first time, if the holder is in this process. It passes the lease on or wakes this
    /// waiter, so there is no need to ask at once.
    pub(super) fn first_at(&self) -> Option<Moment> {
        self.ticket.as_ref().filter(|ticket| ticket.line.is_held_here())?;
        let shared = &self.locker.shared;
        let told = shared.others.watch().is_some();
        Some(self.retry.first_at(shared.env.now(), told, shared.env.random()))
    }

    /// Sleeps until `at`, until the locker shuts down, or, if the request `listens`, until a hint comes.
    pub(super) async fn pause(&self, at: Moment, listens: bool) -> Result<(), LockError> {
        let shared = &self.locker.shared;
        let closed = shared.closed.notified();
        if !shared.is_closing() && at > shared.env.now() {
            let sleep = shared.env.sleep_until(at);
            match self.ticket.as_ref().filter(|_| listens) {
                // Boxed, so that the futures of requests for one key stay small.
                Some(ticket) if self.request.keys.len() > 1 => {
                    Box::pin(either(pin!(closed), either(pin!(self.hint(ticket)), sleep))).await;
                }
                Some(ticket) => either(pin!(closed), either(pin!(ticket.wake.notified()), sleep)).await,
                None => either(pin!(closed), sleep).await,
            }
        }
        self.refuse_closed()
    }

    /// Waits until the head of the line is woken, since one of several keys may be free. A store that takes keys one by
    /// one gives some back when the next one is taken. That wakes other waiters, and what these give back wakes this
    /// one. Without the short pause they would wake each other for ever.
    async fn hint(&self, ticket: &Ticket) {
        let shared = &self.locker.shared;
        if !shared.store.supports(Feature::AtomicMany) {
            shared.env.sleep_until(shared.env.now() + full_jitter(0, shared.env.random())).await;
        }
        ticket.wake.notified().await;
    }

    /// Waits until this process has given back the key that was taken, or fails if it was not doing that. A guard that
    /// is dropped does not wait for its release, so its key is not busy for the next caller. `settled` is from before
    /// the request that has this `answer`.
    pub(super) async fn wait_for_own_release(
        &mut self,
        answer: Answer,
        settled: u64,
    ) -> Result<(), LockError> {
        self.has_waited_for_own_release = true;
        let shared = &self.locker.shared;
        let is_ours = |holder: &Holder| (holder.pid, &holder.host) == (shared.host.pid, &shared.host.host);
        // A shared key has other holders, and the store names only one.
        let is_shared = self.request.mode != Mode::Exclusive;
        let going_back = match &self.answers.taken {
            Some((index, Obstacle { holder: Some(holder), .. })) if is_shared || is_ours(holder) => {
                shared.leases.going_back(&self.request.keys[*index])
            }
            _ => return Err(self.failed(Reason::Busy)),
        };
        let limit = shared.env.now()
            + self.lease.as_ref().map_or(GIVEN_BACK, |claim| shared.timeout(GIVEN_BACK, claim.leases()));
        loop {
            let changed = shared.leases.changed.notified();
            if !shared.leases.has_any(&going_back) || shared.env.now() >= limit {
                break;
            }
            either(pin!(changed), shared.env.sleep_until(limit)).await;
        }
        if shared.leases.settled() == settled {
            return Err(self.failed(Reason::Busy));
        }
        if matches!(answer, Answer::Taken { undone: true, .. }) {
            // A release of this owner may still be on its way.
            self.lease = None;
        }
        self.refuse_closed()
    }
}

//! One attempt at a lease: the request, and what its answer means for the next attempt, for the error, and for the
//! waiters behind this one.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use crate::error::StoreError;
use crate::lease::{AcquiredMany, FencingToken, Holder, Lease, Mode, Remark};
use crate::lock::engine::shared::Shared;
use crate::lock::state::queue::{LastResponse, Obstacle, Window};
use crate::lock::state::retry::{Answer, News, max_attempt_timeout};
use crate::rt::future::Boxed;
use crate::rt::queue_timeout;
use crate::store::contract::Feature;
use crate::store::waiting::{Join, NextPoll, Position, Response};
use crate::time::Moment;

/// The store's response to one attempt; `None` if it timed out.
type Said = Option<Result<Response, StoreError>>;

/// Sends one attempt, which may take as long as `limit`.
pub(super) fn send<'a>(
    shared: &'a Shared,
    leases: &'a [Lease],
    join: Option<(&'a mut Position, Join)>,
    limit: Duration,
    max_queued: Duration,
) -> impl Future<Output = Said> {
    let request: Boxed<'a, _> = match join {
        Some((position, join)) => Box::pin(shared.store_queue.join(position, leases, join)),
        None => Box::pin(shared.store_queue.attempt(leases, None)),
    };
    let request = shared.throttle.apply(&shared.env, limit, request);
    response(shared, leases, limit, queue_timeout::scope(max_queued, request))
}

/// Awaits `request` for `limit`, and longer if the store is answering other attempts. Otherwise a short `wait` would
/// abandon calls that a busy store is about to complete, and add their releases to its load.
fn response<'a, T>(
    shared: &'a Shared,
    leases: &'a [Lease],
    limit: Duration,
    mut request: impl Future<Output = Result<T, StoreError>> + Unpin,
) -> impl Future<Output = Option<Result<T, StoreError>>> {
    let (sent, before) = (shared.env.now(), shared.answered.load(Ordering::Relaxed));
    let (mut timer, mut is_extended) = (shared.env.sleep_until(sent + limit), false);
    poll_fn(move |cx| {
        if let Poll::Ready(response) = Pin::new(&mut request).poll(cx) {
            shared.answered.fetch_add(response.is_ok().into(), Ordering::Relaxed);
            return Poll::Ready(Some(response));
        }
        while timer.as_mut().poll(cx).is_ready() {
            if std::mem::replace(&mut is_extended, true) || shared.answered.load(Ordering::Relaxed) == before
            {
                return Poll::Ready(None);
            }
            timer = shared.env.sleep_until(sent + max_attempt_timeout(leases[0].ttl));
        }
        Poll::Pending
    })
}

/// What the store has answered so far, for the error, the log and the waiters behind this one.
#[derive(Default)]
pub(super) struct Answers {
    pub(super) taken: Option<(usize, Obstacle)>,
    /// The last holder of a key that is granted, if it had not given that back.
    pub(super) taken_over: Option<Arc<Holder>>,
    pub(super) next_poll: Option<NextPoll>,
    pub(super) failure: Option<Arc<StoreError>>,
    /// Since when the store has been silent: when the first request without an answer was sent. `None` if it answered last.
    unanswered: Option<Moment>,
    /// The key is shared in another mode than this request asks for.
    pub(super) other_mode: Option<(usize, Mode, Option<Arc<Holder>>)>,
}

impl Answers {
    /// Takes in what the store `said` to an attempt that was sent at `sent`. Returns what that means, and the tokens of a
    /// grant.
    pub(super) fn note(
        &mut self,
        shared: &Shared,
        leases: &[Lease],
        sent: Moment,
        said: Said,
    ) -> (Answer, Vec<FencingToken>) {
        let response = said.as_ref().and_then(|said| said.as_ref().ok());
        let is_queued = response.is_some_and(|response| response.is_queued);
        self.next_poll = response.and_then(|response| response.next_poll);
        let supports = |feature| shared.store.supports(feature);
        let one_by_one =
            leases.len() > 1 && !(supports(Feature::AtomicMany) && leases[0].mode == Mode::Exclusive);
        // A store that takes a lease in several steps may have granted a part and given it back, and that release may
        // still be on its way.
        let in_parts = !supports(Feature::OneStep);
        let news = match (is_queued, supports(Feature::Watch)) {
            (true, _) => News::Turn,
            (false, true) => News::Freed,
            (false, false) => News::None,
        };
        let remark = leases.iter().find_map(Lease::take_remark);
        let unanswered = self.unanswered.take();
        let answer = match said.map(|said| said.map(|response| response.acquired)) {
            Some(Ok(AcquiredMany::Granted { tokens, remaining })) => {
                if let Some(Remark::TakenOver(holder)) = remark {
                    self.taken_over = Some(holder);
                }
                return (Answer::Granted { remaining }, tokens);
            }
            Some(Ok(AcquiredMany::Taken { index, remaining, holder })) => {
                let (window, news) = match remark {
                    Some(Remark::WindowUsed(last_holder)) => {
                        let next = shared.env.now() + remaining;
                        (Some(Arc::new(Window { next, last_holder })), News::Window)
                    }
                    _ => (None, news),
                };
                self.taken = Some((index, Obstacle { holder, window }));
                Answer::Taken { remaining, undone: index > 0 || in_parts, news }
            }
            Some(Ok(AcquiredMany::OtherMode { index, mode, holder })) => {
                self.other_mode = Some((index, mode, holder));
                Answer::Taken { remaining: Duration::ZERO, undone: index > 0 || in_parts, news }
            }
            Some(Ok(AcquiredMany::Spent { .. })) => Answer::Spent,
            Some(Err(error)) => {
                let undone = one_by_one && !error.granted_no_key() || in_parts && error.is_unknown();
                self.failure = Some(Arc::new(error));
                Answer::Failed { undone }
            }
            None => {
                let since = *self.unanswered.insert(unanswered.unwrap_or(sent));
                let silence = tenths(shared.env.now().since(since));
                self.failure = Some(Arc::new(StoreError::unknown(format!("no response within {silence:?}"))));
                Answer::Failed { undone: one_by_one || in_parts }
            }
        };
        (answer, Vec::new())
    }

    /// Whether the store certainly did nothing.
    pub(super) fn was_refused(&self, answer: Answer) -> bool {
        let failure = self.failure.as_ref().filter(|_| answer == Answer::Failed { undone: false });
        failure.is_some_and(|failure| !failure.is_unknown())
    }

    /// Which key is in the way after `answer`, and what the waiters behind this one may report.
    pub(super) fn for_queue(&self, answer: Answer) -> (Option<usize>, LastResponse) {
        match (answer, &self.failure, &self.taken) {
            (Answer::Failed { .. }, Some(failure), _) => (None, LastResponse::Failed(Arc::clone(failure))),
            // The key is free, and left to another process's waiter.
            (
                Answer::Taken { remaining: Duration::ZERO, .. },
                _,
                Some((index, Obstacle { holder: None, .. })),
            ) if self.next_poll.is_some() => (Some(*index), LastResponse::None),
            (Answer::Taken { .. }, _, Some((index, obstacle))) if self.other_mode.is_none() => {
                (Some(*index), LastResponse::Busy(obstacle.clone()))
            }
            _ => (None, LastResponse::None),
        }
    }
}

/// Without the digits that nobody reads.
fn tenths(span: Duration) -> Duration {
    Duration::from_millis(100) * u32::try_from(span.as_millis() / 100).unwrap_or(u32::MAX)
}

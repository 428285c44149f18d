//! Sends one request to each of several nodes, all at once, and waits for a limited time.
//!
//! Invariant: a request that takes or gives back a lease is never dropped on its way. If its caller stops
//! waiting, the keeper goes on with it. A node may cancel an acquisition that it has not sent yet.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::error::StoreError;
use crate::lease::Lease;
use crate::rt::env::Env;
use crate::rt::future::{Boxed, either};
use crate::store::contract::erased::ErasedStore;
use crate::store::dispatch;
use crate::time::Moment;

pub(super) type Node = Arc<dyn ErasedStore>;
pub(super) type Request<T> = Boxed<'static, Result<T, StoreError>>;

/// The timeouts of a round, from its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    /// While the outcome is open.
    pub(super) majority: Duration,
    /// For nodes that the outcome no longer depends on.
    pub(super) stragglers: Duration,
}

impl Limit {
    pub(super) const fn fixed(timeout: Duration) -> Self {
        Self { majority: timeout, stragglers: timeout }
    }
}

/// What happens to a request when its caller has stopped waiting.
pub(super) enum Late<T> {
    /// It is dropped, because it only reads, or because nothing depends on it.
    Forget,
    /// It goes on, until this time at the latest.
    Finish { until: Moment },
    /// It goes on likewise, and if `if_it` says so about its answer, the lease is given back.
    GiveBack { until: Moment, lease: Lease, if_it: Judge<T> },
}

type Judge<T> = fn(&Result<T, StoreError>) -> bool;

struct Flight<T> {
    place: usize,
    node: Node,
    request: Request<T>,
}

pub(super) struct Round<T: Send + 'static> {
    env: Env,
    flights: Vec<Flight<T>>,
    late: Late<T>,
}

impl<T: Send + 'static> Round<T> {
    /// A round without requests.
    pub(super) fn new(env: &Env, late: Late<T>) -> Self {
        Self { env: Arc::clone(env), flights: Vec::new(), late }
    }

    /// Adds a request. It is sent when [`answers`](Self::answers) is polled.
    pub(super) fn add(&mut self, node: &Node, request: impl FnOnce(Node) -> Request<T>) {
        let (place, request) = (self.flights.len(), request(Arc::clone(node)));
        self.flights.push(Flight { place, node: Arc::clone(node), request });
    }

    /// The responses in request order. The outcome of a request that times out is unknown.
    ///
    /// Slow nodes are cut off once `needed` responses satisfy `counts`, or once that has become impossible.
    pub(super) async fn answers(
        mut self,
        limit: Limit,
        needed: usize,
        counts: fn(&T) -> bool,
    ) -> Vec<Result<T, StoreError>> {
        let mut answers: Vec<_> = self.flights.iter().map(|_| None).collect();
        let (mut over, started) = (None, self.env.now());
        let (mut counted, mut is_decided, mut timeout) = (0, false, limit.majority);
        poll_fn(|cx| {
            self.flights.retain_mut(|flight| match flight.request.as_mut().poll(cx) {
                Poll::Ready(answer) => {
                    counted += usize::from(answer.as_ref().is_ok_and(counts));
                    answers[flight.place] = Some(answer);
                    false
                }
                Poll::Pending => true,
            });
            if self.flights.is_empty() {
                return Poll::Ready(());
            }
            if !is_decided && (counted >= needed || counted + self.flights.len() < needed) {
                // Nodes that are about as far away as the majority still take part.
                timeout = timeout.min(limit.stragglers.max(self.env.now().since(started) * 3 / 2));
                (is_decided, over) = (true, None);
            }
            over.get_or_insert_with(|| self.env.sleep_until(started + timeout)).as_mut().poll(cx)
        })
        .await;
        let missing = || Err(StoreError::unknown(format!("no response within {timeout:?}")));
        answers.into_iter().map(|answer| answer.unwrap_or_else(missing)).collect()
    }
}

impl<T: Send + 'static> Drop for Round<T> {
    fn drop(&mut self) {
        let (until, lease) = match &self.late {
            Late::Forget => return,
            Late::Finish { until } => (*until, None),
            Late::GiveBack { until, lease, if_it } => (*until, Some((lease, *if_it))),
        };
        // In a forked child nothing would run them.
        if self.env.is_forked() {
            return;
        }
        for flight in self.flights.drain(..) {
            let (env, lease) = (Arc::clone(&self.env), lease.map(|(lease, if_it)| (lease.clone(), if_it)));
            self.env.spawn(Box::pin(async move {
                let rest = pin!(finish(flight, lease));
                either(env.sleep_until(until), rest).await;
            }));
        }
    }
}

async fn finish<T>(flight: Flight<T>, undo: Option<(Lease, Judge<T>)>) {
    let answer =
        if undo.is_some() { dispatch::abandoned(flight.request).await } else { flight.request.await };
    if let Some((lease, if_it)) = undo
        && if_it(&answer)
        && let Err(error) = flight.node.release(&lease, None).await
    {
        tracing::debug!(
            store = flight.node.name(),
            %error,
            why = super::fanout::why(&error),
            "failed to release a late grant on a quorum store; it remains until it expires"
        );
    }
}

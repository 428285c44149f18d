//! What the layers of a built-in store know about the caller of the request that they serve.
//!
//! The request carries it through the `Store` trait, and so through any wrapper. Only below the trait is it a task-local,
//! which spares every function on the way to a connection an argument.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::task::AtomicWaker;

use crate::error::StoreError;

/// How long an operation may wait in a dispatcher's queue if its caller sets no timeout.
pub(crate) const DEFAULT_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

tokio::task_local! {
    static CALLER: Caller;
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Caller {
    /// How long the request may be queued before it is rejected. The rejection tells the caller that nothing was sent.
    /// If the caller timed out instead, it would have to assume a grant, and would add a release to the long queue.
    pub(crate) queue_timeout: Option<Duration>,
    /// Whether the caller of an acquisition is gone, and perhaps its runtime. The store then rejects the requests that it
    /// has not sent yet, and reports the outcome of the others. Dropping the future would not reveal which were sent.
    pub(crate) is_abandoned: bool,
    /// Whether it is a quorum that has abandoned the acquisition. The store must then not drop a request in flight,
    /// because a quorum undoes a grant only after the response.
    pub(crate) is_straggler: bool,
}

impl Caller {
    pub(crate) fn current() -> Self {
        CALLER.try_with(|caller| *caller).unwrap_or_default()
    }

    pub(crate) fn with_queue_timeout(queue_timeout: Option<Duration>) -> Self {
        Self { queue_timeout, ..Self::default() }
    }

    pub(crate) fn scope<F: Future + Unpin>(self, mut work: F) -> impl Future<Output = F::Output> + Unpin {
        poll_fn(move |cx| CALLER.sync_scope(self, || Pin::new(&mut work).poll(cx)))
    }
}

/// Tells the store that an acquisition has been abandoned, on whichever task it runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Abandonment(Arc<Signal>);

#[derive(Debug, Default)]
struct Signal {
    is_abandoned: AtomicBool,
    is_straggler: AtomicBool,
    store_task: AtomicWaker,
}

impl Abandonment {
    pub(crate) fn abandon(&self, is_straggler: bool) {
        self.0.is_straggler.store(is_straggler, Ordering::Relaxed);
        if !self.0.is_abandoned.swap(true, Ordering::Release) {
            self.0.store_task.wake();
        }
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.is_abandoned.load(Ordering::Acquire)
    }

    /// Runs `work` for the caller that controls this signal.
    pub(crate) fn scope<F: Future + Unpin>(
        &self,
        queue_timeout: Option<Duration>,
        mut work: F,
    ) -> impl Future<Output = F::Output> + Unpin {
        poll_fn(move |cx| {
            // Register before the check, or a signal between the two would wake nobody.
            self.0.store_task.register(cx.waker());
            let is_abandoned = self.is_abandoned();
            let is_straggler = self.0.is_straggler.load(Ordering::Relaxed);
            CALLER.sync_scope(Caller { queue_timeout, is_abandoned, is_straggler }, || {
                Pin::new(&mut work).poll(cx)
            })
        })
    }
}

pub(crate) fn is_abandoned() -> bool {
    Caller::current().is_abandoned
}

/// Awaits `work`. Once the acquisition is abandoned, returns `None` without polling it again.
pub(crate) fn run_until_abandoned<T>(
    mut work: impl Future<Output = T> + Unpin,
) -> impl Future<Output = Option<T>> + Unpin {
    poll_fn(move |cx| if is_abandoned() { Poll::Ready(None) } else { Pin::new(&mut work).poll(cx).map(Some) })
}

/// Call it before sending a request.
pub(crate) fn fail_if_abandoned() -> Result<(), StoreError> {
    if is_abandoned() { Err(cancelled_error()) } else { Ok(()) }
}

pub(crate) fn cancelled_error() -> StoreError {
    StoreError::refused("the request was cancelled before it was sent")
}

/// The queue timeout for a call whose total timeout is `timeout`. A quarter is left for the call to finish after it
/// leaves the queue.
pub(crate) fn queue_timeout_for(timeout: Duration) -> Duration {
    timeout / 4 * 3
}

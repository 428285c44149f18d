//! How long a store may queue the current call before it rejects it unsent.
//!
//! If the caller timed out instead, it could not know that nothing was sent, and would add a release to the queue.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

tokio::task_local! {
    static QUEUE_TIMEOUT: Option<Duration>;
}

/// Runs `call` with this queue timeout. The caller must retry a release that is rejected.
pub(crate) fn scope<F: Future + Unpin>(
    timeout: impl Into<Option<Duration>>,
    mut call: F,
) -> impl Future<Output = F::Output> + Unpin {
    let timeout = timeout.into();
    poll_fn(move |cx| QUEUE_TIMEOUT.sync_scope(timeout, || Pin::new(&mut call).poll(cx)))
}

pub(crate) fn current() -> Option<Duration> {
    QUEUE_TIMEOUT.try_with(|timeout| *timeout).ok().flatten()
}

/// The share of a call's `timeout` that it may spend in the queue. The rest lets an admitted call finish.
pub(crate) fn for_call_timeout(timeout: Duration) -> Duration {
    timeout / 4 * 3
}

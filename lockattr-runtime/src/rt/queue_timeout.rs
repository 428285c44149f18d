//! How long the current store call may be queued before it is rejected without being sent.
//!
//! The rejection tells the caller that nothing was sent. If the caller timed out instead, it would have to assume a
//! grant, and would add a release to the already long queue.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

/// How long an operation may wait in a dispatcher's queue if its caller sets no timeout.
pub(crate) const DEFAULT: Duration = Duration::from_secs(10);

tokio::task_local! {
    static QUEUE_TIMEOUT: Option<Duration>;
}

/// Runs the store call `call` with `timeout` as its queue timeout. Even a release can then be rejected unsent, and the
/// caller must retry it.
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

/// The queue timeout for a call whose total timeout is `timeout`. A quarter is left for the call to finish after it
/// leaves the queue.
pub(crate) fn for_call_timeout(timeout: Duration) -> Duration {
    timeout / 4 * 3
}

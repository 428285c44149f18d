//! Tells a store that the caller of an acquisition is gone, while the keeper still awaits the response.
//!
//! Dropping the acquisition's future would cancel it too, but would not reveal whether its request was sent.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use crate::error::StoreError;

tokio::task_local! {
    static ABANDONED: Option<Reason>;
}

/// Why nobody awaits an acquisition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// The caller was cancelled, and its runtime may be gone.
    Cancelled,
    /// A quorum has stopped waiting for this node.
    Straggler,
}

/// Awaits `acquisition` without its caller: the store rejects the requests that it has not sent yet, and reports the
/// outcome of the others.
pub(crate) fn scope<F: Future>(acquisition: F) -> impl Future<Output = F::Output> {
    ABANDONED.scope(Some(Reason::Cancelled), acquisition)
}

/// Like [`scope`], but a store must not drop a request in flight, because a quorum undoes a grant only after the response.
pub(crate) fn scope_for_straggler<F: Future>(acquisition: F) -> impl Future<Output = F::Output> {
    ABANDONED.scope(Some(Reason::Straggler), acquisition)
}

/// Whether the future being polled is inside a [`scope_for_straggler`].
pub(crate) fn is_straggler() -> bool {
    ABANDONED.try_with(|reason| *reason == Some(Reason::Straggler)).unwrap_or(false)
}

/// Exempts `work` from an enclosing [`scope`], so that its requests are still sent.
#[cfg(feature = "redis")]
pub(crate) fn shield<F: Future>(work: F) -> impl Future<Output = F::Output> {
    ABANDONED.scope(None, work)
}

/// Whether the future being polled is inside a [`scope`] of either kind.
pub(crate) fn is_abandoned() -> bool {
    ABANDONED.try_with(Option::is_some).unwrap_or(false)
}

/// Awaits `work`. Inside a [`scope`], returns `None` without polling it again.
pub(crate) fn run_until_abandoned<T>(
    mut work: impl Future<Output = T> + Unpin,
) -> impl Future<Output = Option<T>> + Unpin {
    poll_fn(move |cx| if is_abandoned() { Poll::Ready(None) } else { Pin::new(&mut work).poll(cx).map(Some) })
}

/// Fails inside a [`scope`]. Call it before sending a request.
pub(crate) fn fail_if_abandoned() -> Result<(), StoreError> {
    if is_abandoned() { Err(cancelled_error()) } else { Ok(()) }
}

pub(crate) fn cancelled_error() -> StoreError {
    StoreError::refused("the request was cancelled before it was sent")
}

//! Tells a store that the caller of an acquisition is gone, while the keeper still awaits the response.
//!
//! Dropping the acquisition's future would cancel it too, but would not reveal whether its request was sent.

tokio::task_local! {
    static ABANDONED: ();
}

/// Awaits `acquisition` without its caller: the store rejects the requests that it has not sent yet, and reports the
/// outcome of the others.
pub(crate) fn scope<F: Future>(acquisition: F) -> impl Future<Output = F::Output> {
    ABANDONED.scope((), acquisition)
}

/// Whether the future being polled is inside a [`scope`].
pub(crate) fn is_abandoned() -> bool {
    ABANDONED.try_with(|()| ()).is_ok()
}

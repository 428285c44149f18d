//! Tracks which threads poll lock requests and locked bodies. Blocking such a thread can stall them.

use std::cell::OnceCell;
use std::thread::{self, ThreadId};

thread_local! {
    static EXECUTOR_ID: OnceCell<ThreadId> = const { OnceCell::new() };
}

tokio::task_local! {
    static BLOCKED_THREAD: Option<ThreadId>;
}

/// Marks the current thread as an executor, and returns its ID.
pub(crate) fn mark_thread_as_executor() -> ThreadId {
    EXECUTOR_ID.with(|id| *id.get_or_init(|| thread::current().id()))
}

/// Wraps `work`, which the current thread is about to block on, so that [`blocked_thread`] identifies this thread from
/// inside `work`.
pub(crate) fn with_blocked_thread<F: Future>(work: F) -> impl Future<Output = F::Output> {
    BLOCKED_THREAD.scope(EXECUTOR_ID.with(|id| id.get().copied()), work)
}

/// The executor thread that is blocked on the current task, if any.
pub(crate) fn blocked_thread() -> Option<ThreadId> {
    BLOCKED_THREAD.try_with(|thread| *thread).ok().flatten()
}

//! Runs blocking work on a thread of its own. Tokio's `spawn_blocking` panics if the process may start no more threads.

use std::{io, thread};

use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Starts `work` at once, in the context of the current runtime. The future fails if `work` cannot start, or panics.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = io::Result<T>> {
    let (sender, receiver) = oneshot::channel();
    let runtime = Handle::current();
    let thread = thread::Builder::new().name("lockattr-io".to_owned()).spawn(move || {
        let _context = runtime.enter();
        sender.send(work()).ok();
    });
    let started = thread.map(drop);
    async move {
        started.map_err(|error| io::Error::new(error.kind(), format!("cannot start a thread: {error}")))?;
        receiver.await.map_err(|_| io::Error::other("a background thread panicked"))
    }
}

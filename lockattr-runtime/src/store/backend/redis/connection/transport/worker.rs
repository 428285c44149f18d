//! Detects tokio's worker threads. `tokio::runtime::worker_index` would do, but requires tokio 1.54.

use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use tokio::task;

/// Whether the caller is a task on a worker thread, as opposed to `block_on`, `spawn_blocking` or a `LocalSet`.
pub(super) fn is_current() -> bool {
    thread_local! {
        // Cached per task, because tokio may reuse a worker's thread for blocking tasks.
        static LAST: Cell<Option<(task::Id, bool)>> = const { Cell::new(None) };
    }
    let Some(task) = task::try_id() else { return false };
    let cached = LAST.get().filter(|(last, _)| *last == task);
    let is_worker = cached.map_or_else(defers_wakeups, |(_, is_worker)| is_worker);
    LAST.set(Some((task, is_worker)));
    is_worker
}

/// On a worker, `yield_now` passes its waker to the scheduler. Anywhere else it wakes it immediately.
fn defers_wakeups() -> bool {
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waker = Waker::from(Arc::clone(&woken));
    pin!(task::yield_now()).poll(&mut Context::from_waker(&waker)).is_pending()
        && !woken.0.load(Ordering::Relaxed)
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

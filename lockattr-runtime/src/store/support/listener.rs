//! Hints from outside the process. While a store has watchers, one task on the keeper receives them.
//!
//! Invariant: the task and its connection end with the last watcher.

use std::error::Error as _;
use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::broadcast::Broadcast;
use crate::error::StoreError;
use crate::rt::fork::Process;
use crate::rt::future::either;
use crate::rt::keeper::Keeper;
use crate::rt::sync::Mutex;
use crate::store::contract::Watch;

/// The pause before it listens again after a failure. It doubles with each failure.
const PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// Receives the hints of a store.
#[derive(Debug, Default)]
pub(crate) struct Listener {
    hints: Broadcast,
    task: Mutex<Weak<Task>>,
}

/// Ends the task when it is dropped.
struct Task {
    over: Arc<Notify>,
    process: Process,
}

impl Listener {
    /// Returns a stream of the hints that `listen` receives; `None` if no task can run in the background.
    ///
    /// `listen` starts with the first watcher, and again whenever it ends. It reports [missed hints](Broadcast::miss)
    /// once it is ready to receive, sends what it receives, and returns the reason why it ended.
    pub(crate) fn watch<W>(&self, listen: impl Fn(Broadcast) -> W + Send + 'static) -> Option<Watch>
    where
        W: Future<Output = StoreError> + Send + 'static,
    {
        // Before the task: the first thing that it says is for this watcher, too.
        let mut hints = self.hints.watch();
        let task = self.task(listen)?;
        Some(Watch::new(move |cx| {
            let _task = &task;
            hints.poll(cx)
        }))
    }

    fn task<W>(&self, listen: impl Fn(Broadcast) -> W + Send + 'static) -> Option<Arc<Task>>
    where
        W: Future<Output = StoreError> + Send + 'static,
    {
        let mut slot = self.task.lock();
        if let Some(task) = slot.upgrade() {
            return Some(task);
        }
        let over = Arc::new(Notify::new());
        let work = listen_again(self.hints.clone(), listen);
        Keeper::get().ok()?.spawn(until(Arc::clone(&over), work));
        let task = Arc::new(Task { over, process: Process::this() });
        *slot = Arc::downgrade(&task);
        Some(task)
    }
}

async fn listen_again<W: Future<Output = StoreError>>(hints: Broadcast, listen: impl Fn(Broadcast) -> W) {
    let mut pause = PAUSE;
    loop {
        let began = Instant::now();
        let error = listen(hints.clone()).await;
        if began.elapsed() > LONGEST_PAUSE {
            pause = PAUSE;
        }
        tell(&error, pause);
        sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

fn tell(error: &StoreError, pause: Duration) {
    let why = error.source().map(tracing::field::display);
    tracing::debug!(why, ?pause, "release notifications are unavailable, falling back to polling");
}

/// Runs `work` until `over` is notified. `work` is dropped on this task, and its connection with it.
async fn until(over: Arc<Notify>, work: impl Future<Output = ()>) {
    either(pin!(work), pin!(over.notified())).await;
}

impl Drop for Task {
    fn drop(&mut self) {
        // A forked child has no such task, and no thread that could unlock `over` if it was locked during the fork.
        if !self.process.is_forked() {
            self.over.notify_one();
        }
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Task")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;

    use super::*;

    #[test]
    fn a_watcher_is_there_before_the_store_listens() {
        let listener = Listener::default();
        let (sender, has_begun) = channel();
        thread::scope(|scope| {
            // While this is locked, no watcher can be added.
            let watchers = listener.hints.watchers();
            let watching = scope.spawn(|| {
                listener.watch(move |_| {
                    sender.send(()).ok();
                    std::future::pending()
                })
            });
            assert!(has_begun.recv_timeout(PAUSE).is_err(), "what it says now reaches nobody");
            drop(watchers);
            let _watch = watching.join();
            assert!(has_begun.recv().is_ok());
        });
    }
}

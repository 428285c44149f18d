//! Watches the store from outside, and records the leases, so that the checker finds those that outlive their owners.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lockattr::lease::RecordState;
use lockattr::{LockError, Locker};

use crate::Failure;
use crate::history::{Event, History, now};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long past the lease duration the monitor waits for the last leases to expire.
const EXPIRY_GRACE: Duration = Duration::from_secs(2);

/// Whether the store is in the client's memory, where no other process can inspect it.
pub(crate) fn is_in_process(store: &str) -> bool {
    store.starts_with("memory:") || (store.starts_with("broken:") && store.ends_with(":memory:"))
}

pub(crate) fn history_path(directory: &Path) -> PathBuf {
    directory.join("monitor.jsonl")
}

pub(crate) struct Monitor {
    ended: Arc<AtomicBool>,
    thread: JoinHandle<Result<(), Failure>>,
}

/// Polls the store for held keys until [`Monitor::finish`].
pub(crate) fn start<F>(
    directory: &Path,
    ttl: Duration,
    connect: impl FnOnce() -> F + Send + 'static,
) -> Result<Monitor, Failure>
where
    F: Future<Output = Result<Locker, LockError>>,
{
    let history = History::create(&history_path(directory))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = Arc::new(AtomicBool::new(false));
    let watching = Arc::clone(&ended);
    let thread = thread::spawn(move || {
        runtime.block_on(async move {
            let locker = connect().await?;
            let mut deadline = None;
            loop {
                let seen = record_held_keys(&locker, &history).await;
                if watching.load(Ordering::Acquire) {
                    let until =
                        *deadline.get_or_insert_with(|| std::time::Instant::now() + ttl + EXPIRY_GRACE);
                    if seen == Some(0) || std::time::Instant::now() > until {
                        return Ok(());
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
    });
    Ok(Monitor { ended, thread })
}

impl Monitor {
    /// Keeps watching until nothing is held, or nothing should be held any more.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        self.ended.store(true, Ordering::Release);
        self.thread.join().map_err(|_| "the monitor panicked")?
    }
}

/// Records the keys that are held, and returns their number, or `None` if the request fails.
async fn record_held_keys(locker: &Locker, history: &History) -> Option<usize> {
    let from = now();
    let records = locker.list("k", None, 100).await.ok()?;
    let to = now();
    let mut seen = 0;
    for record in records {
        let key = record.key.to_string();
        match record.state {
            RecordState::Held { holder, .. } => {
                let (token, pid) = (record.token.get(), holder.pid);
                history.write(&Event::Seen { from, to, key, token, pid });
            }
            RecordState::Shared { holders, .. } => {
                let pids = holders.iter().map(|holder| holder.pid).collect();
                history.write(&Event::SeenShared { from, to, key, pids });
            }
            _ => continue,
        }
        seen += 1;
    }
    Some(seen)
}

//! The end of a job row: after the faults have healed and the clients have exited, every key is called once more. That
//! shows what the store has recorded, however slow the run was.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use lockattr::lease::RecordState;
use lockattr::{LockError, Locker};
use tokio::task::JoinSet;

use crate::history::{Event, History};
use crate::jobs::JobKind;
use crate::{Failure, checker, stores};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long clients stay on a healthy store, so that they can release a grant that has arrived late.
const LATE_GRANT_GRACE: Duration = Duration::from_secs(1);
/// How long a key may stay held. The lease of a killed client has to expire first.
const KEY_TIMEOUT: Duration = Duration::from_secs(20);
const CONCURRENT_CALLS: usize = 16;

/// The file that the coordinator creates after the last fault and any quiet time.
pub(crate) fn healed_path(directory: &Path) -> PathBuf {
    directory.join("healed")
}

/// Keeps a client alive until it has had a healthy store. A process that exits sooner may leave a window used.
pub(crate) async fn wait_until_healed(directory: &Path) {
    while !healed_path(directory).exists() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    tokio::time::sleep(LATE_GRANT_GRACE).await;
}

/// Calls each key that a client has called, and records whether its job would run.
pub(crate) fn run(
    directory: &Path,
    store: &str,
    window_offset: Duration,
    history: &History,
) -> Result<(), Failure> {
    let keys = checker::called_keys(directory)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let lockers = stores::open_lockers(store, 1, Duration::ZERO).await?;
        for keys in keys.chunks(CONCURRENT_CALLS) {
            let mut calls = JoinSet::new();
            for key in keys {
                calls.spawn(call_key(lockers[0].clone(), key.clone(), window_offset));
            }
            for event in calls.join_all().await {
                history.write(&event?);
            }
        }
        Ok::<_, Failure>(())
    })
}

/// Repeats the call until it is granted, or rejected because the job is done.
async fn call_key(locker: Locker, key: String, window_offset: Duration) -> Result<Event, Failure> {
    let kind = JobKind::from_key(&key).ok_or_else(|| format!("{key} is not the key of a job"))?;
    let started = Instant::now();
    loop {
        let error = match kind.builder(&locker, &key, window_offset).wait(Duration::ZERO).acquire().await {
            Ok(guard) => {
                guard.release().await?;
                return Ok(Event::FinalCall { key, was_granted: true });
            }
            Err(error) => error,
        };

        let is_done = match error {
            LockError::Busy { used_window: Some(_), .. } => true,
            LockError::Busy { .. } => {
                let record = locker.inspect(&key).await?;
                record.is_some_and(|record| matches!(record.state, RecordState::Kept { .. }))
            }
            _ => false,
        };
        if is_done {
            return Ok(Event::FinalCall { key, was_granted: false });
        }

        if started.elapsed() > KEY_TIMEOUT {
            return Err(format!("the final pass still fails after {KEY_TIMEOUT:?}: {error}").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

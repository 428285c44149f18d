//! Opens a client's lockers from a store's URL, or from one of the pseudo-URLs that are handled here.

use std::time::Duration;

use lockattr::store::{MemoryStore, Quorum, SqliteStore};
use lockattr::{LockError, Locker};

use crate::broken::{BrokenStore, Fault};

/// Opens `count` independent lockers on one store.
pub(crate) async fn open_lockers(
    store: &str,
    count: usize,
    lock_delay: Duration,
) -> Result<Vec<Locker>, LockError> {
    let lockers = connect(store, count).await?;
    Ok(lockers.into_iter().map(|locker| locker.lock_delay(lock_delay)).collect())
}

async fn connect(store: &str, count: usize) -> Result<Vec<Locker>, LockError> {
    if let Some(rest) = store.strip_prefix("broken:") {
        let (fault, url) = rest.split_once(':').unwrap_or((rest, ""));
        let fault = Fault::from_name(fault);
        if let Some(path) = url.strip_prefix("sqlite:") {
            let store = BrokenStore::new(SqliteStore::open(path).await?, fault);
            return Ok((0..count).map(|_| Locker::new(store.clone())).collect());
        }
        let store = BrokenStore::new(MemoryStore::new(), fault);
        return Ok((0..count).map(|_| Locker::new(store.clone())).collect());
    }
    if store == "memory:" {
        let store = MemoryStore::new();
        return Ok((0..count).map(|_| Locker::new(store.clone())).collect());
    }
    let mut lockers = Vec::new();
    for _ in 0..count {
        lockers.push(match store.strip_prefix("quorum:") {
            Some(nodes) => Locker::new(Quorum::connect(nodes.split(' ')).await?),
            None => Locker::connect(store).await?,
        });
    }
    Ok(lockers)
}

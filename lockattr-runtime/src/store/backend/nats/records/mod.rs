//! Reads, replaces and removes one key's record.

pub(super) mod scan;

use std::time::Duration;

use async_nats::HeaderMap;
use futures_util::future::join;
use serde_json::{Value, json};

use super::codec::Entry;
use super::connection::bucket::{Bucket, Reading};
use super::error;
use crate::error::StoreError;
use crate::store::adapter::cells::{Cell, format};
use crate::time::Moment;

/// After this long, a read also fetches the server's time again, and checks the bucket's settings.
const READING_LIFETIME: Duration = Duration::from_secs(60);
/// How long a read waits for the reading that another is fetching.
const READING_WAIT: Duration = Duration::from_millis(500);
/// A read does not show a pending write, so without a delay the caller would spin.
const PENDING_WRITE_DELAY: Duration = Duration::from_millis(10);

impl Bucket {
    pub(super) async fn read(&self, key: &str) -> Result<Cell<u64>, StoreError> {
        let query = json!({ "last_by_subj": self.subject(key) });
        let (reading, entry) = join(self.reading(0), self.get(&query)).await;
        let mut reading = reading?;
        let Some(entry) = entry? else { return Ok(Cell::new([], 0)) };
        // Most records are free or were just renewed, and need no second request.
        if entry.revision > reading.last_revision
            && !reading.age_of(entry.date).is_zero()
            && is_timed(&entry.bytes)
        {
            reading = self.reading(entry.revision).await?;
        }
        Ok(entry.into_cell(reading))
    }

    /// Asks the stream's leader for one message.
    pub(super) async fn get(&self, query: &Value) -> Result<Option<Entry>, StoreError> {
        let response = self.call("STREAM.MSG.GET", "", query).await?;
        if error::code(&response) == Some(error::NO_MESSAGE) {
            return Ok(None);
        }
        Entry::from_response(&self.check(response)?).map(Some).ok_or_else(error::unexpected_response)
    }

    /// The last reading if it is recent and followed the write of `revision`, or else a new one.
    async fn reading(&self, revision: u64) -> Result<Reading, StoreError> {
        let is_usable = |last: &Reading| {
            last.last_revision >= revision && Moment::now().since(last.received) < READING_LIFETIME
        };
        let known = || self.last_reading.lock().filter(is_usable);
        if let Some(reading) = known() {
            return Ok(reading);
        }
        // During an outage, each waiter would otherwise repeat the request after the one before it has timed out.
        let _refreshing = tokio::time::timeout(READING_WAIT, self.refreshing.lock()).await;
        match known() {
            Some(reading) => Ok(reading),
            None => Ok(self.info().await?.reading),
        }
    }

    /// Returns the new revision, or `None` if the key's is not `seen`.
    pub(super) async fn put_if_unchanged(
        &self,
        key: &str,
        seen: u64,
        bytes: Vec<u8>,
    ) -> Result<Option<u64>, StoreError> {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Expected-Last-Subject-Sequence", seen.to_string());
        let response =
            self.connection.request(&self.write_prefix, &self.subject(key), Some(headers), bytes).await?;
        match error::code(&response) {
            Some(error::WRONG_REVISION) => Ok(None),
            Some(error::WRITE_PENDING) => {
                tokio::time::sleep(PENDING_WRITE_DELAY).await;
                Ok(None)
            }
            _ => self.check(response)?["seq"].as_u64().map(Some).ok_or_else(error::unexpected_response),
        }
    }

    /// Removes the key's messages up to the revision `seen`, without a tombstone. Returns whether there were any.
    pub(super) async fn purge(&self, key: &str, seen: u64) -> Result<bool, StoreError> {
        // The bound is exclusive. It is at least 2, which matters because older servers take 0 and 1 for no bound.
        let query = json!({ "filter": self.subject(key), "seq": seen.max(1) + 1 });
        Ok(self.check(self.call("STREAM.PURGE", "", &query).await?)?["purged"] != 0)
    }
}

impl Entry {
    /// A message that followed `reading` has no proven age: the server's clock may have been set back in between.
    pub(super) fn into_cell(self, reading: Reading) -> Cell<u64> {
        let age =
            if self.revision <= reading.last_revision { reading.age_of(self.date) } else { Duration::ZERO };
        Cell::new(self.bytes, self.revision).aged(age)
    }
}

/// Whether the record's age matters: it has a lease or a minimum hold, or it is a shared key's timer, which has no token.
fn is_timed(bytes: &[u8]) -> bool {
    !bytes.is_empty()
        && format::decode(bytes)
            .is_ok_and(|stored| stored.record.expires.is_some() || stored.record.token == 0)
}

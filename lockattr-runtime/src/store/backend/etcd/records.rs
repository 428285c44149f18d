//! Reads and replaces a key's record and its marker.
//!
//! Invariant: record and marker are read in one transaction, and written in one that compares the record's revision.

use std::collections::HashMap;
use std::sync::Arc;

use etcd_client::{Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp, TxnOpResponse, TxnResponse};

use super::codec::Codec;
use super::connection::Connection;
use crate::error::StoreError;
use crate::store::adapter::cells::{Cell, Change};

/// The size limit of one response. A page of records has a few hundred kilobytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The version of a key's record and marker in etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    /// The revision in which the record was written; 0 if there is none.
    record_written_in: i64,
    has_marker: bool,
    /// The ID of the etcd lease that the marker is attached to; 0 if there is no marker, or if etcd did not report the
    /// ID.
    marker_lease_id: i64,
    /// The last byte of the marker's etcd key, which alternates between 0 and 1.
    marker_suffix: u8,
}

pub(super) struct EtcdCells {
    pub(super) connection: Arc<Connection>,
    pub(super) codec: Codec,
}

impl EtcdCells {
    pub(super) async fn read(&self, key: &str) -> Result<Cell<Revision>, StoreError> {
        let (first, end) = self.codec.marker_range(key);
        // Do not use the `keys_only` option, although markers have no value: etcd 3.7 then omits their lease IDs.
        let marks = TxnOp::get(first, Some(GetOptions::new().with_range(end)));
        let found = self.read_cells(TxnOp::get(self.codec.record_etcd_key(key), None), marks).await?;
        Ok(found.into_iter().next().map_or_else(|| Cell::new([], Revision::default()), |(_, cell)| cell))
    }

    pub(super) async fn replace(
        &self,
        key: &str,
        seen: &Revision,
        change: Change<'_>,
    ) -> Result<Option<Revision>, StoreError> {
        let lease = match change.mark() {
            Some(span) => self.connection.grant_etcd_lease(span).await?,
            None => 0,
        };

        // Waiters are woken only when a marker is deleted. So if a sharer releases the key while others still hold it,
        // move the marker to its other etcd key, which deletes the old one.
        let mark =
            if change.frees() && seen.has_marker { 1 - seen.marker_suffix } else { seen.marker_suffix };
        let (record, name) = (self.codec.record_etcd_key(key), |mark| self.codec.marker_etcd_key(key, mark));
        let is_seen = Compare::mod_revision(record.clone(), CompareOp::Equal, seen.record_written_in);

        let mut changes = vec![if change.bytes().is_empty() {
            TxnOp::delete(record, None)
        } else {
            TxnOp::put(record, change.bytes(), None)
        }];
        if lease != 0 {
            changes.push(TxnOp::put(name(mark), "", Some(PutOptions::new().with_lease(lease))));
        }
        if seen.has_marker && (lease == 0 || mark != seen.marker_suffix) {
            changes.push(TxnOp::delete(name(seen.marker_suffix), None));
        }

        let response =
            self.commit(Txn::new().when([is_seen]).and_then(changes)).await.inspect_err(|error| {
                if !error.is_unknown() {
                    self.connection.revoke_lease_in_background(lease);
                }
            })?;

        let is_done = response.succeeded();
        // Revoke the etcd lease that is left without a marker, since it would only burden the server: the old one if
        // the write succeeded, and otherwise the new one.
        self.connection.revoke_lease_in_background(if is_done { seen.marker_lease_id } else { lease });

        let revision = response.header().ok_or_else(unexpected_response)?.revision();
        let record = if change.bytes().is_empty() { 0 } else { revision };
        Ok(is_done.then_some(Revision {
            record_written_in: record,
            has_marker: lease != 0,
            marker_lease_id: lease,
            marker_suffix: mark,
        }))
    }

    pub(super) async fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<Revision>)>, StoreError> {
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        // Markers sort in the same order as their records, and each record has at most one. So the first `limit`
        // markers include those of the first `limit` records.
        let [records, marks] = self
            .codec
            .record_and_marker_scan_ranges(prefix, after)
            .map(|(first, end)| TxnOp::get(first, Some(GetOptions::new().with_range(end).with_limit(limit))));
        self.read_cells(records, marks).await
    }

    pub(super) async fn count(&self) -> Result<i64, StoreError> {
        let [(first, end), _] = self.codec.record_and_marker_scan_ranges("", None);
        let count = move |client: Arc<etcd_client::Client>| {
            let (first, options) =
                (first.clone(), GetOptions::new().with_range(end.clone()).with_count_only());
            async move { client.kv_client().get(first, Some(options)).await }
        };
        Ok(self.connection.send_idempotent(count).await?.count())
    }

    /// Reads records and markers in one transaction.
    async fn read_cells(
        &self,
        records: TxnOp,
        marks: TxnOp,
    ) -> Result<Vec<(String, Cell<Revision>)>, StoreError> {
        let txn = Txn::new().and_then([records, marks]);
        let read = move |client: Arc<etcd_client::Client>| {
            let txn = txn.clone();
            async move { client.kv_client().max_decoding_message_size(MAX_RESPONSE_BYTES).txn(txn).await }
        };
        let response = self.connection.send_idempotent(read).await?;
        let [TxnOpResponse::Get(records), TxnOpResponse::Get(marks)] = &response.op_responses()[..] else {
            return Err(unexpected_response());
        };

        let is_truncated = marks.more();
        let marks: HashMap<_, _> = marks
            .kvs()
            .iter()
            .filter_map(|mark| {
                let (key, name) = self.codec.parse_marker_etcd_key(mark.key())?;
                Some((key, (mark.lease(), name)))
            })
            .collect();
        let last_marked = marks.keys().max().copied();

        let mut cells = Vec::new();
        for record in records.kvs() {
            let Some(key) = self.codec.parse_record_etcd_key(record.key()) else { continue };
            let is_marked = marks.contains_key(key);

            // A record that has a marker must not be empty, which would read as a free key. Substitute an undecodable
            // value, which causes an error for this key alone.
            let bytes = if is_marked && record.value().is_empty() { b"?" } else { record.value() };
            let (lease, mark) = marks.get(key).copied().unwrap_or_default();
            let cell = Cell::new(
                bytes,
                Revision {
                    record_written_in: record.mod_revision(),
                    has_marker: is_marked,
                    marker_lease_id: lease,
                    marker_suffix: mark,
                },
            );
            let cell = if is_marked && lease == 0 { cell.with_server_timing_lost() } else { cell };

            // If the list of markers was truncated, it is unknown whether keys after the last listed marker have one.
            let is_known = !is_truncated || Some(key) <= last_marked;
            cells.push((key.to_owned(), if is_known { cell.marked(is_marked) } else { cell }));
        }

        Ok(cells)
    }

    async fn commit(&self, txn: Txn) -> Result<TxnResponse, StoreError> {
        let write = move |client: Arc<etcd_client::Client>| {
            let txn = txn.clone();
            async move { client.kv_client().txn(txn).await }
        };
        self.connection.send_at_most_once(write).await
    }

    /// Checks write permission with a transaction whose condition never holds: etcd checks permissions before it
    /// evaluates the condition. Sends a read first, because only a read searches for a responsive member and waits for
    /// a slow login.
    pub(super) async fn check_permissions(&self) -> Result<(), StoreError> {
        self.scan("", None, 1).await?;
        let (record, mark) = (self.codec.record_etcd_key("check"), self.codec.marker_etcd_key("check", 0));
        let never = Compare::mod_revision(record.clone(), CompareOp::Less, 0);
        let changes = [TxnOp::put(record, "", None), TxnOp::put(mark, "", None)];
        self.commit(Txn::new().when([never]).and_then(changes)).await.map(drop)
    }
}

fn unexpected_response() -> StoreError {
    StoreError::unknown("unexpected response from etcd")
}

//! Removes the unused records that Redis does not expire in time.
//!
//! Invariant: at the default retention, the database is scanned only if this store has left finished work without a TTL.
//! Other programs may have millions of keys in it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use redis::Cmd;

use super::scan::{START_CURSOR, scan_next_cursor_and_keys};
use crate::error::StoreError;
use crate::lease::{Lease, RecordUse};
use crate::store::adapter::collector::{Candidates, Collectable};
use crate::store::backend::redis::codec::{self, DEFAULT_PREFIX, append_key_count_and_keys};
use crate::store::backend::redis::connection::StoreConnection;
use crate::store::backend::redis::connection::transport::config::MAX_RECORD_RETENTION;
use crate::store::backend::redis::connection::transport::node::Node;
use crate::store::backend::redis::error;
use crate::store::backend::redis::queries::COLLECT;

/// Includes the prefix of `lease` in the default sweep, if it may leave a minimum hold or a window.
pub(super) fn remember_prefix_of_job(connection: &StoreConnection, lease: &Lease) {
    if let RecordUse::Job { prefix_len } = lease.record_use {
        connection.job_prefixes.lock().extend(lease.key.get(..prefix_len.into()).map(str::to_owned));
    }
}

pub(crate) async fn remove_unused_records(
    connection: &StoreConnection,
    retention: Duration,
    limit: usize,
) -> Result<usize, StoreError> {
    let is_default = retention >= MAX_RECORD_RETENTION;
    let prefixes = if is_default { connection.job_prefixes.lock().clone() } else { [String::new()].into() };
    if prefixes.is_empty() {
        return Ok(0);
    }
    let mut nodes = Vec::new();
    for (node, _) in connection.primaries_with_replica_counts().await? {
        // A node's eviction policy is known once it is connected.
        node.get_or_connect().await?;
        if !is_default || node.retention_millis_negated_if_evictable() < 0 {
            nodes.push(node);
        }
    }
    connection.collector.collect(&Sweep { connection, nodes, prefixes }, retention, limit).await
}

struct Sweep<'a> {
    connection: &'a StoreConnection,
    nodes: Vec<Arc<Node>>,
    prefixes: BTreeSet<String>,
}

impl Sweep<'_> {
    /// Returns those of `keys` whose records are unused.
    async fn run_script(
        &self,
        keys: &[Arc<str>],
        retention: Duration,
        removes: bool,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        let mut unused = Vec::new();
        for chunk in self.connection.chunk_keys(keys).await? {
            let run = async |keys: &[Arc<str>]| {
                let fill = |command: &mut Cmd, _: &Node| {
                    append_key_count_and_keys(command, keys.iter().map(|key| &**key));
                    command.arg(codec::micros_ceil(retention)).arg(u8::from(removes));
                };
                self.connection.run_script_with_raw_error(&chunk[0], &COLLECT, &fill).await
            };
            let mut response = run(chunk).await?;
            if response.as_ref().is_err_and(error::is_key_access_denied) {
                let ours: Vec<_> =
                    chunk.iter().filter(|key| key.starts_with(DEFAULT_PREFIX)).cloned().collect();
                response = run(&ours).await?;
            }
            let keys = response.map_err(|error| error::to_store_error(&error, Some(&COLLECT)))?.value;
            let keys: Vec<String> =
                redis::from_redis_value(keys).map_err(|_| codec::unexpected_response_error())?;
            unused.extend(keys.into_iter().map(Arc::from));
        }
        Ok(unused)
    }
}

impl Collectable for Sweep<'_> {
    type Candidate = Arc<str>;

    /// The cursor is the index of a node, and that node's `SCAN` cursor.
    async fn find_unused(
        &self,
        retention: Duration,
        cursor: &str,
    ) -> Result<Candidates<Arc<str>>, StoreError> {
        let (index, cursor) = cursor.split_once(' ').unwrap_or(("0", "0"));
        let index: usize = index.parse().unwrap_or_default();
        let Some(node) = self.nodes.get(index) else { return Ok((Vec::new(), None)) };
        let only_prefix =
            self.prefixes.first().filter(|_| self.prefixes.len() == 1).map_or("", String::as_str);
        let (next, mut keys) = scan_next_cursor_and_keys(node, cursor.as_bytes(), only_prefix).await?;
        keys.retain(|key| self.prefixes.iter().any(|prefix| key.starts_with(prefix)));
        let next =
            format!("{} {}", index + usize::from(next == START_CURSOR), String::from_utf8_lossy(&next));
        Ok((self.run_script(&keys, retention, false).await?, Some(next)))
    }

    async fn remove_if_unused(&self, retention: Duration, keys: Vec<Arc<str>>) -> Result<usize, StoreError> {
        Ok(self.run_script(&keys, retention, true).await?.len())
    }
}

//! Scans the database's keys, for `list` and `collect`.
//!
//! Invariant: no request reads all keys at once, which would block the server's other clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::read_records;
use crate::error::StoreError;
use crate::lease::Record;
use crate::store::backend::redis::codec;
use crate::store::backend::redis::connection::StoreConnection;
use crate::store::backend::redis::connection::transport::info::ServerInfo;
use crate::store::backend::redis::connection::transport::node::Node;
use crate::store::backend::redis::connection::transport::request;
use crate::store::contract::{ListRequest, Usage};

/// How many keys one request covers.
const KEYS_PER_REQUEST: usize = 512;
/// The `SCAN` cursor before the first page, and after the last.
pub(super) const START_CURSOR: &[u8] = b"0";

/// The first `limit` [listed](Record::is_listed) records whose keys begin with `prefix` and come after `after`, in byte
/// order.
pub(crate) async fn list_records(
    connection: &Arc<StoreConnection>,
    ListRequest { prefix, after, limit, recent_runs: recent }: ListRequest<'_>,
) -> Result<Vec<Record>, StoreError> {
    let (mut records, mut keys) = (BTreeMap::<Arc<str>, Record>::new(), Vec::new());
    for (node, _) in connection.primaries_with_replica_counts().await? {
        let mut cursor = START_CURSOR.to_vec();
        loop {
            let (next, found) = scan_next_cursor_and_keys(&node, &cursor, prefix).await?;

            // `SCAN` has no order. Once the page is full, only a key before its last one can still be part of it.
            let end = records.keys().next_back().filter(|_| records.len() >= limit);
            keys.extend(found.into_iter().filter(|key| {
                key.starts_with(prefix)
                    && after.is_none_or(|after| &**key > after)
                    && end.is_none_or(|end| key < end)
            }));

            let is_last = next == START_CURSOR;
            if is_last || keys.len() >= KEYS_PER_REQUEST {
                for batch in keys.chunks(KEYS_PER_REQUEST) {
                    for record in read_records(connection, batch).await? {
                        if record.is_listed(recent) {
                            records.insert(Arc::clone(&record.key), record);
                        }
                        if records.len() > limit {
                            records.pop_last();
                        }
                    }
                }
                keys.clear();
            }

            if is_last {
                break;
            }
            cursor = next;
        }
    }

    Ok(records.into_values().collect())
}

/// Extrapolates from the first keys of each server. `SCAN` orders keys by their hashes, so those are a random sample.
pub(crate) async fn estimate_usage(
    connection: &Arc<StoreConnection>,
    prefix: &str,
) -> Result<Usage, StoreError> {
    const SAMPLE_SIZE: usize = 5000;
    let (mut records, mut is_lower_bound) = (0, false);
    for (node, _) in connection.primaries_with_replica_counts().await? {
        let page =
            request::send_command(&node, redis::cmd("SCAN").arg(0).arg("COUNT").arg(SAMPLE_SIZE)).await?;
        let (next, mut keys) = codec::decode_scan_cursor_and_keys(&page)?;
        // This includes the binary keys, which the decoder skips.
        let sampled =
            page.as_sequence().and_then(|page| page.last()?.as_sequence()).map_or(1, |all| all.len().max(1))
                as u64;
        keys.retain(|key| key.starts_with(prefix));
        // The application may use the prefix too.
        let checked = &keys[..keys.len().min(50)];
        let found =
            (keys.len() * read_records(connection, checked).await?.len() / checked.len().max(1)) as u64;
        let server = ServerInfo::fetch(&*node.get_or_connect().await?).await.ok();
        let total = server.and_then(|server| server.key_count(node.dialer.settings.redis_settings().db()));
        // Kvrocks reports no keys until it is told to count them.
        let total = total.filter(|total| *total > 0);
        is_lower_bound |= total.is_none() && next != START_CURSOR;
        records += found * total.unwrap_or(sampled) / sampled;
    }
    Ok(Usage { is_lower_bound, ..Usage::from_count(records, 330) })
}

/// Runs one `SCAN` for hashes whose keys begin with `prefix`. Returns the next cursor and the keys.
pub(super) async fn scan_next_cursor_and_keys(
    node: &Arc<Node>,
    cursor: &[u8],
    prefix: &str,
) -> Result<(Vec<u8>, Vec<Arc<str>>), StoreError> {
    let mut command = redis::cmd("SCAN");
    command.arg(cursor).arg("COUNT").arg(KEYS_PER_REQUEST).arg("TYPE").arg("hash");
    if !prefix.is_empty() {
        command.arg("MATCH").arg(prefix_glob(prefix));
    }
    codec::decode_scan_cursor_and_keys(&request::send_command(node, &command).await?)
}

/// The glob that matches all keys that begin with `prefix`.
fn prefix_glob(prefix: &str) -> String {
    let mut pattern = String::with_capacity(prefix.len() + 1);
    for c in prefix.chars() {
        if matches!(c, '*' | '?' | '[' | ']' | '\\' | '^' | '-') {
            pattern.push('\\');
        }
        pattern.push(c);
    }
    pattern.push('*');
    pattern
}

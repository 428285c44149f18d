//! Maps keys and records to Leases. Both are annotations; `spec` is only for display.
//!
//! Invariant: an age is never too large while the API servers' clocks agree within one second.

use std::time::Duration;

use data_encoding::HEXLOWER;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::url::{Url, label};
use crate::error::StoreError;
use crate::store::adapter::cells::{Cell, Change, format};

/// The entry of `managedFields` in which the API server records the time of our last write.
pub(super) const MANAGER: &str = "lockattr";
/// Set by a write that frees the key, so that a watch can skip renewals.
pub(super) const FREED: &str = "lockattr/freed";
const SET: &str = "lockattr/set";
const KEY: &str = "lockattr/key";
const RECORD: &str = "lockattr/record";
/// `HASH SECONDS`: the record with this hash was already stored at this time, by the API server's clock.
const SEEN: &str = "lockattr/seen";
/// One second because timestamps are truncated, and one for clock skew between API servers.
const AGE_MARGIN: Duration = Duration::from_secs(2);

/// The `resourceVersion`, if the Lease exists.
pub(super) type Version = Option<String>;

#[derive(Clone)]
pub(super) struct Codec {
    /// The path of the namespace's Leases.
    pub(super) leases: String,
    set: String,
}

impl Codec {
    pub(super) fn new(url: Url) -> Self {
        let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", url.namespace);
        Self { leases, set: url.set }
    }

    /// The path that selects this store's Leases.
    pub(super) fn all(&self) -> String {
        format!("{}?labelSelector={SET}%3D{}", self.leases, self.set)
    }

    pub(super) fn path(&self, key: &str) -> String {
        format!("{}/{}", self.leases, self.name(key))
    }

    fn name(&self, key: &str) -> String {
        match label(key) {
            label if label == key => format!("{}.{key}", self.set),
            label => format!("{}.{label}.{}", self.set, hash(key.as_bytes())),
        }
    }

    /// The request body: the precondition of a deletion, a new Lease, or a merge patch in which `null` removes a field.
    pub(super) fn body(&self, key: &str, seen: Option<&str>, change: Change<'_>) -> Value {
        if change.bytes().is_empty() {
            return json!({ "preconditions": { "resourceVersion": seen } });
        }
        let holder = change.holders().split_first().map(|(first, others)| match others.len() {
            0 => first.to_string(),
            others => format!("{first} and {others} more"),
        });
        let seconds =
            change.mark().and_then(|left| i32::try_from(left.as_nanos().div_ceil(1_000_000_000)).ok());
        json!({
            "metadata": {
                "name": self.name(key),
                "resourceVersion": seen,
                "labels": { SET: self.set, FREED: change.frees().to_string() },
                "annotations": { KEY: key, RECORD: String::from_utf8_lossy(change.bytes()) },
            },
            "spec": { "holderIdentity": holder, "leaseDurationSeconds": seconds },
        })
    }
}

/// A patch that stores when `record` was first seen. Any later record has a different hash, whichever version of
/// lockattr writes it, so the time never applies to that one.
pub(super) fn sighting(version: Option<&str>, record: &[u8], now: Duration) -> Value {
    let seen = format!("{} {}", hash(record), now.as_secs());
    json!({ "metadata": { "resourceVersion": version, "annotations": { SEEN: seen } } })
}

fn hash(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes)[..16])
}

pub(super) fn key(lease: &Value) -> Option<&str> {
    lease["metadata"]["annotations"][KEY].as_str()
}

pub(super) fn version(object: &Value) -> Result<String, StoreError> {
    let version = object["metadata"]["resourceVersion"].as_str().map(str::to_owned);
    version.ok_or_else(|| StoreError::unknown("the response has no `resourceVersion`"))
}

/// Decodes a Lease from a response that the server sent at `now`.
pub(super) fn cell(lease: &Value, now: Option<Timestamp>) -> Result<Cell<Version>, StoreError> {
    let meta = &lease["metadata"];
    // Another program's holder is not a valid record, so its Lease is rejected instead of overwritten.
    let bytes = meta["annotations"][RECORD].as_str().or(lease["spec"]["holderIdentity"].as_str());
    let bytes = bytes.unwrap_or_default().as_bytes();
    let cell = Cell::new(bytes, Some(version(lease)?));
    let Some(now) = now else { return Ok(cell) };
    let written = last_write(meta, |entry| entry["manager"] == MANAGER).or_else(|| {
        // Only a lease is timed from the restore. A minimum hold would restart, so it ends by the wall clock instead.
        format::lease_duration(bytes)?;
        restored_at(meta, bytes)
    });
    let Some(written) = written else { return Ok(cell.untimed()) };
    let age = Duration::try_from(now.duration_since(written)).unwrap_or_default();
    Ok(cell.aged(age.saturating_sub(AGE_MARGIN)))
}

fn last_write(meta: &Value, is_relevant: impl Fn(&&Value) -> bool) -> Option<Timestamp> {
    let entries = meta["managedFields"].as_array()?.iter().filter(is_relevant);
    entries.filter_map(|entry| entry["time"].as_str()?.parse().ok()).max()
}

/// Since when `record` has been unchanged, in a Lease that another program wrote or stripped.
///
/// `creationTimestamp` would expire a live holder: once `managedFields` is cleared, renewals leave no time there.
fn restored_at(meta: &Value, record: &[u8]) -> Option<Timestamp> {
    let field = format!("f:{RECORD}");
    last_write(meta, |entry| entry["fieldsV1"]["f:metadata"]["f:annotations"].get(&field).is_some()).or_else(
        || {
            let seconds = meta["annotations"][SEEN].as_str()?.strip_prefix(&hash(record))?;
            Timestamp::from_second(seconds.trim().parse().ok()?).ok()
        },
    )
}

//! Maps keys and records to Lease objects. The key and the record are stored in annotations; `spec` is only for
//! display.
//!
//! Invariant: the time since a record was written is never overestimated, as long as the API servers' clocks agree
//! within one second.

use std::time::Duration;

use data_encoding::HEXLOWER;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::url::{Url, to_dns_label};
use crate::error::StoreError;
use crate::store::adapter::cells::{Cell, Change, format};

/// Our field manager name. The API server records the time of our last write in the `managedFields` entry with this
/// name.
pub(super) const FIELD_MANAGER: &str = "lockattr";
/// The label that a write sets to `true` if it frees the key, so that a watch can select releases and skip renewals.
pub(super) const FREED_LABEL: &str = "lockattr/freed";
const SET_LABEL: &str = "lockattr/set";
const KEY_ANNOTATION: &str = "lockattr/key";
const RECORD_ANNOTATION: &str = "lockattr/record";
/// The annotation that says when a record without a write time was first seen. Its value is `HASH SECONDS`: the
/// record's hash, and the Unix time by the API server's clock.
const FIRST_SEEN_ANNOTATION: &str = "lockattr/seen";
/// Subtracted from the time since a Lease was written, so that it never expires early: one second because timestamps
/// are truncated, and one for clock skew between API servers.
const LEASE_AGE_SAFETY_MARGIN: Duration = Duration::from_secs(2);

/// The `resourceVersion`, if the Lease exists.
pub(super) type Version = Option<String>;

#[derive(Clone)]
pub(super) struct Codec {
    /// The path of the namespace's Leases.
    pub(super) leases_path: String,
    lock_set_name: String,
}

impl Codec {
    pub(super) fn new(url: Url) -> Self {
        let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", url.namespace);
        Self { leases_path: leases, lock_set_name: url.lock_set_name }
    }

    /// The path that selects this store's Leases.
    pub(super) fn list_path(&self) -> String {
        format!("{}?labelSelector={SET_LABEL}%3D{}", self.leases_path, self.lock_set_name)
    }

    pub(super) fn lease_path(&self, key: &str) -> String {
        format!("{}/{}", self.leases_path, self.lease_name(key))
    }

    fn lease_name(&self, key: &str) -> String {
        match to_dns_label(key) {
            label if label == key => format!("{}.{key}", self.lock_set_name),
            label => format!("{}.{label}.{}", self.lock_set_name, short_sha256_hex(key.as_bytes())),
        }
    }

    /// The body of the request that applies `change`. For a deletion it is the version precondition. Otherwise it is a
    /// Lease, which serves both to create one and as a merge patch, in which `null` removes a field.
    pub(super) fn write_request_body(&self, key: &str, seen: Option<&str>, change: Change<'_>) -> Value {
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
                "name": self.lease_name(key),
                "resourceVersion": seen,
                "labels": { SET_LABEL: self.lock_set_name, FREED_LABEL: change.frees().to_string() },
                "annotations": { KEY_ANNOTATION: key, RECORD_ANNOTATION: String::from_utf8_lossy(change.bytes()) },
            },
            "spec": { "holderIdentity": holder, "leaseDurationSeconds": seconds },
        })
    }
}

/// A patch that stores `now` as the time when `record` was first seen, along with the record's hash. Any later record
/// has a different hash, whichever version of lockattr writes it, so the time is never applied to a later record.
pub(super) fn first_seen_patch(version: Option<&str>, record: &[u8], now: Duration) -> Value {
    let seen = format!("{} {}", short_sha256_hex(record), now.as_secs());
    json!({ "metadata": { "resourceVersion": version, "annotations": { FIRST_SEEN_ANNOTATION: seen } } })
}

fn short_sha256_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes)[..16])
}

pub(super) fn decode_key(lease: &Value) -> Option<&str> {
    lease["metadata"]["annotations"][KEY_ANNOTATION].as_str()
}

pub(super) fn resource_version(object: &Value) -> Result<String, StoreError> {
    let version = object["metadata"]["resourceVersion"].as_str().map(str::to_owned);
    version.ok_or_else(|| StoreError::unknown("the response has no `resourceVersion`"))
}

/// Decodes a Lease from a response that the server sent at `now`.
pub(super) fn decode_cell(lease: &Value, now: Option<Timestamp>) -> Result<Cell<Version>, StoreError> {
    let meta = &lease["metadata"];
    // Without our record annotation, use `holderIdentity` as the record. It fails to decode, so a Lease that another
    // program holds is rejected instead of overwritten.
    let bytes = meta["annotations"][RECORD_ANNOTATION].as_str().or(lease["spec"]["holderIdentity"].as_str());
    let bytes = bytes.unwrap_or_default().as_bytes();
    let cell = Cell::new(bytes, Some(resource_version(lease)?));
    let Some(now) = now else { return Ok(cell) };
    let written = latest_managed_fields_time(meta, |entry| entry["manager"] == FIELD_MANAGER).or_else(|| {
        // There is no time for our own write, as after a restore from a backup. Use the fallback time only for a record
        // with a lease. It would restart a minimum hold, so that ends by the wall clock instead.
        format::duration_from_write(bytes)?;
        record_unchanged_since(meta, bytes)
    });
    let Some(written) = written else { return Ok(cell.with_server_timing_lost()) };
    let age = Duration::try_from(now.duration_since(written)).unwrap_or_default();
    Ok(cell.aged(age.saturating_sub(LEASE_AGE_SAFETY_MARGIN)))
}

fn latest_managed_fields_time(meta: &Value, is_relevant: impl Fn(&&Value) -> bool) -> Option<Timestamp> {
    let entries = meta["managedFields"].as_array()?.iter().filter(is_relevant);
    entries.filter_map(|entry| entry["time"].as_str()?.parse().ok()).max()
}

/// A time since which `record` has been unchanged, for a Lease that another program wrote or whose `managedFields` was
/// cleared.
///
/// `creationTimestamp` is not a safe fallback: once `managedFields` is cleared, renewals record no time there, so a
/// live holder would look expired.
fn record_unchanged_since(meta: &Value, record: &[u8]) -> Option<Timestamp> {
    let field = format!("f:{RECORD_ANNOTATION}");
    latest_managed_fields_time(meta, |entry| {
        entry["fieldsV1"]["f:metadata"]["f:annotations"].get(&field).is_some()
    })
    .or_else(|| {
        let seconds =
            meta["annotations"][FIRST_SEEN_ANNOTATION].as_str()?.strip_prefix(&short_sha256_hex(record))?;
        Timestamp::from_second(seconds.trim().parse().ok()?).ok()
    })
}

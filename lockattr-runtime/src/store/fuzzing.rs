//! Entry points for the targets in `fuzz/`. Each panics if a property is violated.
//!
//! Invariant: nothing here connects, resolves a name or creates a file.

use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use super::adapter::cells::format;
use super::adapter::waitlist;
use super::backend::mongodb::codec::LockDocument;
use super::backend::nats;
use super::backend::redis::{codec, queries, records};
use super::backend::s3::codec::{key_of_object, object_name};
use super::connect::scheme;
use super::rules::clock::ClockReading;
use super::rules::group::{aging, encoding};
use super::rules::ops::{Acquire, ForceRelease, Pause, Release, Renew, Reopen, step};
use super::rules::record_data::RecordData;
use super::support::url::ClusterUrl;
use crate::lease::{FencingToken, Holder, Lease, Mode, Owner};
use crate::time::Moment;

const TTL: Duration = Duration::from_secs(10);
/// A time at which the leases in the fuzz targets' seed inputs are live.
const SEED_TIME: ClockReading =
    ClockReading { now: Moment::from_nanos(5_000), wall: Duration::from_secs(1_700_000_000) };
/// The owner of a record in the seed inputs.
const SEED_OWNER: Owner = Owner::from_uuid(Uuid::from_u128(1));
/// A member of a group in the seed inputs.
const SEED_MEMBER: Owner = Owner::from_uuid(Uuid::from_u128(2));

/// Parses the URL of any store, and returns the error message if it is rejected.
#[must_use]
pub fn url_error(url: &str) -> Option<String> {
    scheme::validate_url(url).err().map(|error| error.to_string())
}

/// The decoded password of an etcd or ZooKeeper URL. The other stores leave decoding to their drivers.
#[must_use]
pub fn cluster_password(url: &str) -> Option<String> {
    ClusterUrl::parse(url, "1")?.username_and_password.map(|(_, password)| password)
}

/// A password file's credentials are the same after an editor has added a byte order mark and a line ending.
pub fn password_file(text: &str) {
    let parse = |text: &str| super::support::password_file::parse(text.as_bytes());
    if let Ok(edited) = parse(&format!("\u{feff}{text}\r\n")) {
        assert_eq!(parse(text), Ok(edited));
    }
}

/// Searches `text` as a `.pgpass`. Once escaped, it is also found as a password.
pub fn pgpass(text: &str) {
    let find = |file: &str| {
        super::backend::postgres::url::pgpass::find_password(file.as_bytes(), ["::1", "a"], ["1", "b", "c"])
    };
    find(text);
    if !text.contains(['\r', '\n']) {
        let escaped = text.replace('\\', r"\\").replace(':', r"\:");
        assert_eq!(find(&format!("a:1:*:c:{escaped}:rest")).as_deref(), Some(text));
    }
}

/// Parses a kubeconfig, and selects its current context.
pub fn kubeconfig(text: &str) {
    use super::backend::kubernetes::url::{entries::Entries, kubeconfig::select};
    let mut entries = Entries::default();
    if entries.add_file(text, "/nonexistent".as_ref()).is_ok() {
        select(&entries, None).ok();
    }
}

/// A `Cells` record has a stable round trip, and is still readable after any request.
pub fn cells_record(bytes: &[u8]) {
    let Ok(mut stored) = format::decode(bytes) else { return };
    let canonical = format::encode(&stored);
    let reread = format::decode(&canonical).expect("a written record is readable");
    assert_eq!(format::encode(&reread), canonical);
    // Writing replaces control characters in the host.
    assert!(reread == stored || stored.record.holder.host.contains(char::is_control));
    for record in records_after_each_request(&reread.record, ClockReading { now: stored.at, ..SEED_TIME }) {
        stored.record = record;
        format::decode(&format::encode(&stored)).expect("a changed record is readable");
    }
}

/// A group label has a stable round trip, and is still readable after any request.
pub fn group_label(label: &str) {
    let entries = waitlist::decode(label);
    assert_eq!(waitlist::decode(&waitlist::encode(&entries)), entries);
    let Some(group) = encoding::decode(label) else { return };
    let canonical = encoding::encode(&group);
    let reread = encoding::decode(&canonical).expect("a written label is readable");
    assert_eq!(encoding::encode(&reread), canonical);
    // Writing replaces control characters in hosts and labels.
    let controls = |text: &str| text.matches(char::is_control).count();
    assert!(reread == group || controls(&canonical) < controls(label));
    let holder = Arc::new(Holder::new("", 0, label));
    let record = RecordData {
        owner: Some(SEED_OWNER),
        expires: Some(SEED_TIME.now + TTL),
        ttl: TTL,
        holder,
        ..RecordData::default()
    };
    for RecordData { holder, .. } in records_after_each_request(&record, SEED_TIME) {
        assert!(holder.label.is_empty() || encoding::decode(&holder.label).is_some(), "{holder:?}");
    }
}

/// Parses the fields of a Redis record, and applies every request to it.
pub fn redis_record(fields: &[redis::Value]) {
    if let Ok(record) = records::decode_record(fields) {
        records_after_each_request(&record, SEED_TIME);
    }
}

/// Parses a Pub/Sub message to waiters, and a script's response.
pub fn redis_message(message: &str) {
    codec::decode_watch_id_and_wakeup(message);
    queries::unwrap_response(redis::Value::BulkString(message.into()), b"1");
}

/// Parses `text` as an object's name. As a key, it can be recovered from its own name.
pub fn s3_object_name(text: &str) {
    key_of_object(text);
    assert_eq!(key_of_object(&object_name(text)).as_deref(), Some(text));
}

/// Parses `text` as each thing that a NATS server sends, and as a `.creds` file. As a key, it can be recovered from its own name.
pub fn nats_message(text: &str) {
    use nats::codec::{Delivery, Entry, key_of_name, name_of_key, parse_version};
    key_of_name(text);
    assert_eq!(key_of_name(&name_of_key(text)).as_deref(), Some(text));
    Delivery::parse(text);
    parse_version(text);
    nats::connection::creds::parse(text);
    serde_json::from_str(text).ok().as_ref().and_then(Entry::from_response);
}

/// Parses the MongoDB document of the key `k`, and applies every request to it.
pub fn mongodb_record(document: &mongodb::bson::Document) {
    if let Ok(found) = LockDocument::decode("k", document) {
        records_after_each_request(&found.record, found.server_time);
    }
}

/// Applies each kind of request to its own copy of `record`, and returns the copies. Panics if a request lowers the
/// fencing token.
fn records_after_each_request(record: &RecordData, at: ClockReading) -> Vec<RecordData> {
    let mut all = Vec::new();
    let mut apply = |request: &dyn Fn(&mut RecordData)| {
        let mut next = record.clone();
        request(&mut next);
        assert!(next.token >= record.token);
        all.push(next);
    };

    let lease = |owner, mode| Lease { mode, waits: TTL, ..Lease::new("k", owner, TTL) };
    let newcomer = Owner::from_uuid(Uuid::max());
    for lease in [
        Lease { once_per: Some(TTL), ..lease(SEED_OWNER, Mode::Exclusive) }.clone_with_window_unused(),
        lease(SEED_MEMBER, Mode::Shared),
        lease(newcomer, Mode::Exclusive),
        lease(newcomer, Mode::Permits(2.try_into().expect("it is not zero"))),
    ] {
        apply(&|next| drop(step(next, Acquire(&lease), at)));
        apply(&|next| drop(step(next, Renew(&lease), at)));
        apply(&|next| drop(step(next, Release(&lease, Some(TTL)), at)));
    }

    let token = FencingToken::new(record.token);
    apply(&|next| drop(step(next, ForceRelease(&"k".into(), token), at)));
    apply(&|next| drop(step(next, Reopen(token), at)));
    apply(&|next| drop(step(next, Pause(&"k".into(), TTL), at)));
    apply(&|next| _ = aging::prune_min_holds(next, at));
    apply(&|next| {
        aging::advance_record_clock(next, at.now, ClockReading { now: at.now + TTL, ..at }, at.now);
    });

    record.state(at.now);
    all
}

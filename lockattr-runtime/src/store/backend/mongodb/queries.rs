//! The update pipelines that the server runs. Each changes a document atomically, using the server's clock.
//!
//! A document always has all its fields, with `null` for those without a value; only
//! [`LEFT_AT`](super::records::LEFT_AT) may be missing. Its times are dates from the server's clock.
//!
//! Invariant: a pipeline never changes a document that this store did not write, or that the request only inspects.
//! External values are wrapped in `$literal`, so that the server never evaluates them as expressions.

use std::time::Duration;

use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Binary, Bson, Document, bson, doc};

use crate::lease::{Lease, Owner};

/// How far a record's last change may lie after a request's own time. The server reads `$$NOW` when the request
/// arrives, and the request may then wait for others until [`MAX_TIME`](super::MAX_TIME) stops it. A larger difference
/// means that the clock jumped back.
pub(super) const LATE: i64 = 8_000;
const LARGEST_TOKEN: i64 = (1 << 53) - 1;
pub(super) const WHOLE: &str = "$$ROOT";

/// The values of a request, as expressions.
pub(super) struct Args {
    key: Bson,
    owner: Bson,
    ttl: Bson,
    /// How many fencing tokens the request reserves after the first.
    block: Bson,
    holder: Bson,
}

impl Args {
    fn new(expression: impl Fn(fn(&Lease) -> Bson) -> Bson) -> Self {
        Self {
            key: expression(|lease| (*lease.key).into()),
            owner: expression(|lease| binary(lease.owner)),
            ttl: expression(|lease| millis(lease.ttl).into()),
            block: expression(|lease| (i64::from(lease.tokens.max(1)) - 1).into()),
            holder: expression(
                |Lease { holder, .. }| bson!({"host": &holder.host, "pid": i64::from(holder.pid), "label": &holder.label}),
            ),
        }
    }
}

/// The pipeline for the document of `lease`.
pub(super) fn for_one(lease: &Lease, body: fn(Args) -> Bson) -> Vec<Document> {
    step(body(Args::new(|value| bson!({"$literal": value(lease)}))))
}

/// One pipeline for the documents of all `leases`, in which each looks up its own values.
pub(super) fn for_each(leases: &[Lease], body: fn(Args) -> Bson) -> Vec<Document> {
    let args = Args::new(|value| {
        let values: Vec<_> = leases.iter().map(value).collect();
        match &values[..] {
            [first, rest @ ..] if rest.iter().all(|other| other == first) => bson!({"$literal": first}),
            _ => bson!({"$arrayElemAt": [{"$literal": values}, "$$index"]}),
        }
    });
    let keys: Vec<_> = leases.iter().map(|lease| &*lease.key).collect();
    step(
        bson!({"$let": {"vars": {"index": {"$indexOfArray": [{"$literal": keys}, "$_id"]}}, "in": body(args)}}),
    )
}

/// Grants a key that was released or never used, unless this owner was the last to hold it. If this owner already holds
/// the key, stamps the document with the current time, so that the caller can compute the time remaining.
pub(super) fn take(Args { key, owner: me, ttl, block, holder }: Args) -> Bson {
    let token = bson!({"$add": [
        {"$max": [{"$add": [number("token"), 1_i64]}, {"$multiply": ["$$now", 1000_i64]}]}, block,
    ]});
    let granted = bson!({
        "_id": "$_id",
        "owner": me.clone(),
        "last_owner": {"$ifNull": ["$last_owner", null]},
        "token": token.clone(),
        "expires_at": date(bson!({"$add": ["$$now", ttl.clone()]})),
        "ttl": ttl,
        "granted_at": date("$$now".into()),
        "window_end": {"$ifNull": ["$window_end", null]},
        "changed_at": date("$$now".into()),
        "holder": holder,
    });
    let can_grant = bson!({"$and": [
        is_named(&key),
        {"$or": [{"$eq": [WHOLE, {"_id": "$_id"}]}, is_ours()]},
        {"$eq": ["$$stored", 0_i64]},
        {"$ne": ["$last_owner", me.clone()]},
        {"$lte": [token, LARGEST_TOKEN]},
    ]});
    bson!({"$switch": {"default": WHOLE, "branches": [
        {"case": can_grant, "then": granted},
        {"case": is_own(me), "then": changed(doc! {"expires_at": date("$$end".into())})},
    ]}})
}

/// Extends a live lease, and never shortens it. Stamps the owner's document with the current time, from which the
/// caller learns whether the lease has expired.
pub(super) fn prolong(Args { owner, ttl, .. }: Args) -> Bson {
    let moved = bson!({"$add": ["$$now", ttl.clone()]});
    let is_longer = bson!({"$and": [{"$gt": ["$$end", "$$now"]}, {"$gt": [moved.clone(), "$$end"]}]});
    bson!({"$switch": {"default": WHOLE, "branches": [
        {"case": {"$not": [is_own(owner)]}, "then": WHOLE},
        {"case": is_longer, "then": changed(doc! {"expires_at": date(moved), "ttl": ttl})},
        {"case": true, "then": changed(doc! {"expires_at": date("$$end".into())})},
    ]}})
}

pub(super) fn give_back(Args { owner, .. }: Args) -> Bson {
    let freed = changed(doc! {"owner": null, "last_owner": "$owner", "expires_at": null});
    bson!({"$cond": [is_own(owner), freed, WHOLE]})
}

/// Adds the server's time to a document that is read.
pub(super) fn with_now() -> Document {
    doc! {"$set": {"now": "$$NOW"}}
}

/// Matches records that are not free.
pub(super) fn is_taken() -> Document {
    doc! {"$expr": {"$and": [is_ours(), {"$gt": ["$expires_at", "$$NOW"]}]}}
}

/// Matches records that nobody holds at `now` and that were not used for `retention`.
pub(super) fn is_idle(now: &Bson, retention: Duration) -> Document {
    let now = bson!({"$toLong": now.clone()});
    let since = bson!({"$subtract": [now.clone(), millis_up(retention)]});
    doc! {"$expr": {"$and": [
        // The server uses the index only for a field that is compared as it is.
        {"$lt": ["$changed_at", date(since.clone())]},
        is_ours(),
        {"$lt": [time("expires_at"), since]},
        {"$lte": [time("window_end"), now]},
    ]}}
}

/// Wraps `body` in an update pipeline. `body` can use `$$now`, `$$stored` (the stored expiry, or 0 if there is none)
/// and `$$end` (the effective expiry: at most one TTL from now, in case the clock jumped back).
pub(super) fn step(body: Bson) -> Vec<Document> {
    let changed = bson!({"$and": [{"$gt": ["$$changed", "$$read"]}, {"$lte": ["$$changed", {"$add": ["$$read", LATE]}]}]});
    let now = bson!({"$let": {
        "vars": {"read": {"$toLong": "$$NOW"}, "changed": time("changed_at")},
        "in": {"$cond": [changed, "$$changed", "$$read"]},
    }});
    let inner = bson!({"$let": {
        "vars": {"end": {"$min": ["$$stored", {"$add": ["$$now", number("ttl")]}]}},
        "in": body,
    }});
    let outer = bson!({"$let": {"vars": {"now": now, "stored": time("expires_at")}, "in": inner}});
    vec![doc! {"$replaceWith": outer}]
}

/// The document with `fields` merged in, and `changed_at` set to now.
fn changed(mut fields: Document) -> Bson {
    fields.insert("changed_at", date("$$now".into()));
    bson!({"$mergeObjects": [WHOLE, fields]})
}

/// Whether `_id` equals `key` byte for byte. If the collection has a collation, filters and `$eq` treat some different
/// keys as equal.
fn is_named(key: &Bson) -> Bson {
    bson!({"$and": [
        {"$eq": [{"$strLenBytes": "$_id"}, {"$strLenBytes": key}]},
        {"$eq": [{"$indexOfBytes": ["$_id", key]}, 0]},
    ]})
}

/// Whether the record belongs to `owner`, even if its lease has expired.
fn is_own(owner: Bson) -> Bson {
    bson!({"$and": [is_ours(), {"$eq": ["$owner", owner]}]})
}

fn is_ours() -> Bson {
    let (integer_types, time): (&[&str], &[&str]) = (&["long", "int"], &["date", "null"]);
    bson!({"$and": [
        is_type("token", integer_types),
        is_type("ttl", integer_types),
        is_type("granted_at", &["date"]),
        is_type("changed_at", &["date"]),
        is_type("expires_at", time),
        is_type("window_end", time),
        is_type("owner", &["binData", "null"]),
        is_type("last_owner", &["binData", "null"]),
    ]})
}

fn is_type(field: &str, types: &[&str]) -> Bson {
    bson!({"$in": [{"$type": format!("${field}")}, types.to_vec()]})
}

/// A date field as milliseconds since 1970, or zero if the field is not a date.
fn time(field: &str) -> Bson {
    bson!({"$cond": [is_type(field, &["date"]), {"$toLong": format!("${field}")}, 0_i64]})
}

fn number(field: &str) -> Bson {
    bson!({"$cond": [is_type(field, &["long", "int"]), format!("${field}"), 0_i64]})
}

// `$add` of a date and a number would work, but some MongoDB-compatible servers do not support it.
pub(super) fn date(millis: Bson) -> Bson {
    bson!({"$toDate": millis})
}

pub(super) fn binary(owner: Owner) -> Bson {
    Bson::Binary(Binary { subtype: BinarySubtype::Uuid, bytes: owner.as_uuid().as_bytes().to_vec() })
}

pub(super) fn integer(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX).min(LARGEST_TOKEN)
}

fn millis(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX / 4).min(i64::MAX / 4)
}

/// Rounds up: a time that keeps other holders out must not become shorter.
pub(super) fn millis_up(span: Duration) -> i64 {
    i64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(i64::MAX / 4).min(i64::MAX / 4)
}

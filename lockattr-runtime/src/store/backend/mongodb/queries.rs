//! The update pipelines that the server runs. Each changes a document atomically, using the server's clock.
//!
//! A document always has all its fields, with `null` for those without a value; only
//! [`LEFT_AT_FIELD`] may be missing. Its times are dates from the server's clock.
//!
//! Invariant: a pipeline never changes a document that this store did not write, or that the request only inspects.
//! External values are wrapped in `$literal`, so that the server never evaluates them as expressions.

use std::time::Duration;

use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Binary, Bson, Document, bson, doc};

use crate::lease::{Lease, Owner};

/// How far a record's `changed_at` may be ahead of a request's `$$NOW` in normal operation. The server reads `$$NOW`
/// when the request arrives, and the request may then wait behind other writes for up to
/// [`COMMAND_TIMEOUT`](super::COMMAND_TIMEOUT). A larger difference means that the server's clock jumped back.
pub(super) const MAX_REQUEST_DELAY_MILLIS: i64 = 8_000;
const MAX_TOKEN: i64 = (1 << 53) - 1;
pub(super) const ROOT_DOCUMENT: &str = "$$ROOT";
/// The field with the time of the last release that left the key to other sharers or in a minimum hold. Such a release
/// does not clear `expires_at`, so the change stream watches this field to detect it.
pub(super) const LEFT_AT_FIELD: &str = "left_at";

/// The fields of a [`Lease`] request, each as a MongoDB expression that a pipeline can use.
pub(super) struct LeaseExpressions {
    key: Bson,
    owner: Bson,
    ttl: Bson,
    /// The TTL rounded up, for a release that passes its minimum hold as the TTL.
    min_hold: Bson,
    is_success: Bson,
    /// How many fencing tokens the request reserves after the first.
    extra_tokens: Bson,
    holder: Bson,
}

impl LeaseExpressions {
    fn new(expression: impl Fn(fn(&Lease) -> Bson) -> Bson) -> Self {
        Self {
            key: expression(|lease| (*lease.key).into()),
            owner: expression(|lease| encode_owner(lease.owner)),
            ttl: expression(|lease| millis_rounded_down(lease.ttl).into()),
            min_hold: expression(|lease| millis_rounded_up(lease.ttl).into()),
            is_success: expression(|lease| lease.is_success.into()),
            extra_tokens: expression(|lease| (i64::from(lease.tokens.max(1)) - 1).into()),
            holder: expression(
                |Lease { holder, .. }| bson!({"host": &holder.host, "pid": i64::from(holder.pid), "label": &holder.label}),
            ),
        }
    }
}

/// Builds the update pipeline that replaces the document of `lease` with the result of the expression `body`.
pub(super) fn pipeline_for_lease(lease: &Lease, body: fn(LeaseExpressions) -> Bson) -> Vec<Document> {
    replace_pipeline_with_time_vars(body(LeaseExpressions::new(|value| bson!({"$literal": value(lease)}))))
}

/// Builds one update pipeline for the documents of all `leases`. For each document, the pipeline uses `_id` to look up
/// the values of the matching lease.
pub(super) fn pipeline_for_batch(leases: &[Lease], body: fn(LeaseExpressions) -> Bson) -> Vec<Document> {
    let args = LeaseExpressions::new(|value| {
        let values: Vec<_> = leases.iter().map(value).collect();
        match &values[..] {
            [first, rest @ ..] if rest.iter().all(|other| other == first) => bson!({"$literal": first}),
            _ => bson!({"$arrayElemAt": [{"$literal": values}, "$$index"]}),
        }
    });
    let keys: Vec<_> = leases.iter().map(|lease| &*lease.key).collect();
    replace_pipeline_with_time_vars(
        bson!({"$let": {"vars": {"index": {"$indexOfArray": [{"$literal": keys}, "$_id"]}}, "in": body(args)}}),
    )
}

/// The expression for the document after an acquisition. It grants a key that was released or never used, unless the
/// requesting owner was the last to hold the key. If that owner already holds the key, it sets `changed_at` to the
/// current time, from which the caller computes the time remaining.
pub(super) fn acquire_expr(
    LeaseExpressions { key, owner: me, ttl, extra_tokens: block, holder, .. }: LeaseExpressions,
) -> Bson {
    let token = bson!({"$add": [
        {"$max": [{"$add": [integer_field_or_zero("token"), 1_i64]}, {"$multiply": ["$$now", 1000_i64]}]}, block,
    ]});
    let granted = bson!({
        "_id": "$_id",
        "owner": me.clone(),
        "last_owner": {"$ifNull": ["$last_owner", null]},
        "token": token.clone(),
        "expires_at": date_from_millis(bson!({"$add": ["$$now", ttl.clone()]})),
        "ttl": ttl,
        "granted_at": date_from_millis("$$now".into()),
        "window_end": {"$ifNull": ["$window_end", null]},
        "changed_at": date_from_millis("$$now".into()),
        "holder": holder,
    });
    let can_grant = bson!({"$and": [
        has_exact_key_expr(&key),
        {"$or": [{"$eq": [ROOT_DOCUMENT, {"_id": "$_id"}]}, is_lock_document_expr()]},
        {"$eq": ["$$stored", 0_i64]},
        {"$ne": ["$last_owner", me.clone()]},
        {"$lte": [token, MAX_TOKEN]},
    ]});
    bson!({"$switch": {"default": ROOT_DOCUMENT, "branches": [
        {"case": can_grant, "then": granted},
        {"case": is_owned_by_expr(me), "then": set_fields_and_changed_at(doc! {"expires_at": date_from_millis("$$end".into())})},
    ]}})
}

/// The expression for the document after a renewal. It extends a live lease, and never shortens one. If the document
/// belongs to `owner`, it also sets `changed_at` to the current time, from which the caller learns whether the lease
/// has expired.
pub(super) fn renew_expr(LeaseExpressions { owner, ttl, .. }: LeaseExpressions) -> Bson {
    let moved = bson!({"$add": ["$$now", ttl.clone()]});
    let is_longer = bson!({"$and": [{"$gt": ["$$end", "$$now"]}, {"$gt": [moved.clone(), "$$end"]}]});
    bson!({"$switch": {"default": ROOT_DOCUMENT, "branches": [
        {"case": {"$not": [is_owned_by_expr(owner)]}, "then": ROOT_DOCUMENT},
        {"case": is_longer, "then": set_fields_and_changed_at(doc! {"expires_at": date_from_millis(moved), "ttl": ttl})},
        {"case": true, "then": set_fields_and_changed_at(doc! {"expires_at": date_from_millis("$$end".into())})},
    ]}})
}

pub(super) fn release_expr(LeaseExpressions { owner, .. }: LeaseExpressions) -> Bson {
    let freed = set_fields_and_changed_at(doc! {"owner": null, "last_owner": "$owner", "expires_at": null});
    bson!({"$cond": [is_owned_by_expr(owner), freed, ROOT_DOCUMENT]})
}

/// The expression for the document after a release with a minimum hold.
pub(super) fn release_with_min_hold_expr(lease: LeaseExpressions) -> Bson {
    let start = bson!({"$min": [date_field_millis_or_zero("granted_at"), "$$now"]});
    let end = bson!({"$add": [start, lease.min_hold.clone()]});
    let is_kept = bson!({"$and": [
        is_owned_by_expr(lease.owner.clone()),
        {"$or": [lease.is_success.clone(), {"$gt": ["$$end", "$$now"]}]},
        {"$gt": [end.clone(), "$$now"]},
    ]});
    let kept = set_fields_and_changed_at(doc! {
        "owner": null, "last_owner": "$owner", "expires_at": date_from_millis(end.clone()),
        "ttl": {"$subtract": [end, "$$now"]}, LEFT_AT_FIELD: date_from_millis("$$now".into()),
    });
    bson!({"$cond": [is_kept, kept, release_expr(lease)]})
}

/// A pipeline stage that adds the server's current time to each document, as the field `now`.
pub(super) fn server_time_stage() -> Document {
    doc! {"$set": {"now": "$$NOW"}}
}

/// Like [`server_time_stage`], for the response to a write.
pub(super) fn record_with_server_time() -> Document {
    doc! {
        "owner": 1, "last_owner": 1, "token": 1, "expires_at": 1, "ttl": 1, "granted_at": 1, "window_end": 1,
        "changed_at": 1, "holder": 1, "now": "$$NOW",
    }
}

/// Matches records that are held, or that may have been granted at most `recent` ago.
pub(super) fn list_filter(recent: Option<Duration>) -> Document {
    let mut conditions = vec![bson!({"$gt": ["$expires_at", "$$NOW"]})];
    // A token is at least the time of its grant in microseconds. Unlike `granted_at`, a failed run keeps it.
    conditions.extend(recent.map(|recent| {
        let since = bson!({"$subtract": [{"$toLong": "$$NOW"}, millis_rounded_up(recent)]});
        bson!({"$gte": ["$token", {"$multiply": [{"$max": [since, 0_i64]}, 1000_i64]}]})
    }));
    doc! {"$expr": {"$and": [is_lock_document_expr(), {"$or": conditions}]}}
}

/// Matches records that nobody holds at `now` and that were not used for `retention`.
pub(super) fn idle_filter(now: &Bson, retention: Duration) -> Document {
    let now = bson!({"$toLong": now.clone()});
    let since = bson!({"$subtract": [now.clone(), millis_rounded_up(retention)]});
    doc! {"$expr": {"$and": [
        // Compare `changed_at` without converting it, or the server cannot use the index on that field.
        {"$lt": ["$changed_at", date_from_millis(since.clone())]},
        is_lock_document_expr(),
        {"$lt": [date_field_millis_or_zero("expires_at"), since]},
        {"$lte": [date_field_millis_or_zero("window_end"), now]},
    ]}}
}

/// Wraps `body` in an update pipeline. `body` can use `$$now`, `$$stored` (the stored expiry, or 0 if there is none)
/// and `$$end` (the effective expiry: at most one TTL from now, in case the clock jumped back).
pub(super) fn replace_pipeline_with_time_vars(body: Bson) -> Vec<Document> {
    let changed = bson!({"$and": [{"$gt": ["$$changed", "$$read"]}, {"$lte": ["$$changed", {"$add": ["$$read", MAX_REQUEST_DELAY_MILLIS]}]}]});
    let now = bson!({"$let": {
        "vars": {"read": {"$toLong": "$$NOW"}, "changed": date_field_millis_or_zero("changed_at")},
        "in": {"$cond": [changed, "$$changed", "$$read"]},
    }});
    let inner = bson!({"$let": {
        "vars": {"end": {"$min": ["$$stored", {"$add": ["$$now", integer_field_or_zero("ttl")]}]}},
        "in": body,
    }});
    let outer = bson!({"$let": {"vars": {"now": now, "stored": date_field_millis_or_zero("expires_at")}, "in": inner}});
    vec![doc! {"$replaceWith": outer}]
}

/// An expression for the current document with `fields` merged in, and `changed_at` set to the current time.
fn set_fields_and_changed_at(mut fields: Document) -> Bson {
    fields.insert("changed_at", date_from_millis("$$now".into()));
    bson!({"$mergeObjects": [ROOT_DOCUMENT, fields]})
}

/// Whether `_id` equals `key` byte for byte. If the collection has a collation, filters and `$eq` treat some different
/// keys as equal.
fn has_exact_key_expr(key: &Bson) -> Bson {
    bson!({"$and": [
        {"$eq": [{"$strLenBytes": "$_id"}, {"$strLenBytes": key}]},
        {"$eq": [{"$indexOfBytes": ["$_id", key]}, 0]},
    ]})
}

/// An expression for whether the record belongs to `owner`, even if the lease has expired.
fn is_owned_by_expr(owner: Bson) -> Bson {
    bson!({"$and": [is_lock_document_expr(), {"$eq": ["$owner", owner]}]})
}

fn is_lock_document_expr() -> Bson {
    let (integer_types, time): (&[&str], &[&str]) = (&["long", "int"], &["date", "null"]);
    bson!({"$and": [
        field_has_type_expr("token", integer_types),
        field_has_type_expr("ttl", integer_types),
        field_has_type_expr("granted_at", &["date"]),
        field_has_type_expr("changed_at", &["date"]),
        field_has_type_expr("expires_at", time),
        field_has_type_expr("window_end", time),
        field_has_type_expr("owner", &["binData", "null"]),
        field_has_type_expr("last_owner", &["binData", "null"]),
    ]})
}

fn field_has_type_expr(field: &str, types: &[&str]) -> Bson {
    bson!({"$in": [{"$type": format!("${field}")}, types.to_vec()]})
}

/// A date field as milliseconds since 1970, or zero if the field is not a date.
fn date_field_millis_or_zero(field: &str) -> Bson {
    bson!({"$cond": [field_has_type_expr(field, &["date"]), {"$toLong": format!("${field}")}, 0_i64]})
}

fn integer_field_or_zero(field: &str) -> Bson {
    bson!({"$cond": [field_has_type_expr(field, &["long", "int"]), format!("${field}"), 0_i64]})
}

// Converts milliseconds since 1970 to a date. The pipelines calculate with numbers and convert at the end, because some
// MongoDB-compatible servers cannot `$add` a number to a date.
pub(super) fn date_from_millis(millis: Bson) -> Bson {
    bson!({"$toDate": millis})
}

pub(super) fn encode_owner(owner: Owner) -> Bson {
    Bson::Binary(Binary { subtype: BinarySubtype::Uuid, bytes: owner.as_uuid().as_bytes().to_vec() })
}

pub(super) fn encode_token(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX).min(MAX_TOKEN)
}

fn millis_rounded_down(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX / 4).min(i64::MAX / 4)
}

/// Converts `span` to milliseconds. Rounds up, because a period that excludes other holders must not become shorter.
pub(super) fn millis_rounded_up(span: Duration) -> i64 {
    i64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(i64::MAX / 4).min(i64::MAX / 4)
}

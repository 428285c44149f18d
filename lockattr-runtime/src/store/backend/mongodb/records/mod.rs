//! Reads and replaces documents, for the steps of `rules::ops`.

mod batch;

use std::time::Duration;

use mongodb::bson::{Bson, DateTime, Document, bson, doc};
use mongodb::options::{ReadConcern, ReturnDocument};

use super::codec::Found;
use super::queries::{self, Args, WHOLE, binary, date, integer, millis_up, step};
use super::{MAX_TIME, MongoDbStore, error};
use crate::error::StoreError;
use crate::lease::{Lease, Owner, Released};
use crate::store::adapter::cas::{Lines, Records, Replaced, Seen, Taken};
use crate::store::dispatch::Priority;
use crate::store::rules::clock::Reading;
use crate::store::rules::entry::Entry;
use crate::store::rules::ops::News;
use crate::store::support::batch::{Applied, Route, Verb, release};
use crate::time::Moment;

/// When a permit last came back while other holders kept theirs. The change stream notices the release by
/// this field.
pub(super) const LEFT_AT: &str = "left_at";

impl Records for MongoDbStore {
    /// The fields of a document tell one state from the next.
    type Version = ();

    const WINDOW: Duration = Duration::from_millis(1);

    fn lines(&self) -> &Lines {
        &self.connection.groups
    }

    async fn read(&self, key: &str) -> Result<Seen<()>, StoreError> {
        // If the answer needs no write, it rests on this read, so a fail-over must not undo the record.
        let mut found = self.look(key, ReadConcern::majority()).await?;
        if found.is_none() && matches!(Priority::current(), Priority::Acquisition(_)) {
            // The server returns its time only with a document, so there must be one.
            self.step(key, make, ReturnDocument::After).await?;
            found = self.look(key, ReadConcern::majority()).await?;
        }
        let (record, at) = found.map(|found| (found.entry, found.at)).unwrap_or_default();
        Ok(Seen { record, version: (), at })
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Seen<()>,
        after: &Entry,
        news: Option<&News>,
    ) -> Result<Replaced, StoreError> {
        // Without a document the read had no server time, and a lease based on it would have expired in 1970.
        if seen.at.wall.is_zero() {
            return Ok(Replaced::Overtaken);
        }
        let (filter, mut update) = (still(key, &seen.record), replace(after, seen.at));
        if after.expires.is_some() && matches!(news, Some(News::Freed(_))) {
            update.insert(LEFT_AT, stored(Some(seen.at.now)));
        }
        let update = doc! {"$set": update};
        self.connection
            .ask(|collection| async move {
                match collection.find_one_and_update(filter, update).max_time(MAX_TIME).await {
                    Ok(Some(_)) => Ok(Replaced::Done),
                    Ok(None) => Ok(Replaced::Overtaken),
                    Err(error) if error::is_conflict(&error) => Ok(Replaced::Overtaken),
                    Err(error) => Err(error::of_request(&error)),
                }
            })
            .await
    }

    async fn take(&self, lease: &Lease) -> Result<Taken<()>, StoreError> {
        let Some(applied) = own(self, Verb::Acquire, lease, queries::take).await? else {
            // The reason for a refusal is only a hint, and may be newer than what a majority has.
            let found = self.look(&lease.key, ReadConcern::local()).await?;
            let others =
                |found: &Found| found.entry.expires.is_some() && found.entry.owner != Some(lease.owner);
            let seen = |found: Found| Seen { record: found.entry, version: (), at: found.at };
            return Ok(Err(found.filter(others).map(seen)));
        };
        Ok(Ok(applied.grant(lease)))
    }

    async fn prolong(&self, lease: &Lease) -> Result<Option<Duration>, StoreError> {
        Ok(own(self, Verb::Renew, lease, queries::prolong).await?.map(|applied| applied.remaining))
    }

    async fn give_back(&self, lease: &Lease) -> Result<Option<Released>, StoreError> {
        release(self, lease).await
    }
}

/// Runs a pipeline that leaves the time of its step in the document if this owner has the key. Returns the last token, and
/// how long the lease lasts.
async fn own(
    store: &MongoDbStore,
    verb: Verb,
    lease: &Lease,
    body: fn(Args) -> Bson,
) -> Result<Option<Applied>, StoreError> {
    let (_in_progress, is_unknown) = match batch::route(store, verb, lease).await? {
        (Route::Batched(applied), _) => return Ok(Some(applied)),
        (Route::Alone(in_progress), is_unknown) => (in_progress, is_unknown),
    };
    let owned = lease.clone();
    let pipeline = move || queries::for_one(&owned, body);
    let document = store.step(&lease.key, pipeline, ReturnDocument::After).await;
    let document = document.map_err(|error| if is_unknown { error::after_unknown(error) } else { error })?;
    let found = document.map(|document| Found::read(&lease.key, &document)).transpose()?;
    let own = found.filter(|found| found.entry.owner == Some(lease.owner));
    Ok(own.and_then(|found| Some(Applied::new(found.entry.token, found.left()?))))
}

/// Creates a free record if there is none. The first version of the store takes a record that was granted in a window for one
/// that has used it up.
fn make() -> Vec<Document> {
    let free = bson!({
        "_id": "$_id", "owner": null, "last_owner": null, "token": {"$literal": 0_i64}, "expires_at": null,
        "ttl": {"$literal": 0_i64}, "granted_at": date(0_i64.into()), "window_end": null,
        "changed_at": date("$$now".into()), "holder": {"$literal": {"host": "", "pid": 0_i64, "label": ""}},
    });
    step(bson!({"$cond": [{"$eq": [WHOLE, {"_id": "$_id"}]}, free, WHOLE]}))
}

/// Matches the record of `key` if it is still `entry`.
fn still(key: &str, entry: &Entry) -> Document {
    doc! {
        "_id": key, "owner": optional(entry.owner), "token": integer(entry.token),
        "expires_at": stored(entry.expires), "holder.label": &entry.holder.label,
    }
}

/// The fields of `entry`.
fn replace(entry: &Entry, at: Reading) -> Document {
    doc! {
        "owner": optional(entry.owner), "last_owner": optional(entry.last_owner), "token": integer(entry.token),
        "expires_at": stored(entry.expires), "ttl": millis_up(entry.ttl), "granted_at": stored(Some(entry.granted)),
        "window_end": stored((!entry.window_end.is_zero()).then(|| Moment::default() + entry.window_end)),
        "changed_at": stored(Some(at.now)),
        "holder": {
            "host": &entry.holder.host, "pid": i64::from(entry.holder.pid), "label": &entry.holder.label,
        },
    }
}

fn optional(owner: Option<Owner>) -> Bson {
    owner.map_or(Bson::Null, binary)
}

/// A time of the server's clock since 1970.
fn stored(moment: Option<Moment>) -> Bson {
    let millis = |moment: Moment| millis_up(moment.since(Moment::default()));
    moment.map_or(Bson::Null, |moment| Bson::DateTime(DateTime::from_millis(millis(moment))))
}

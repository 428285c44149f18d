//! The store checks its collection, and leaves other data alone.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::lease::{Holder, RecordState};
use lockattr::store::MongoDbOptions;
use lockattr::store::custom::Store as _;
use lockattr::store::custom::{Acquired, ListRequest, Released};
use lockattr_runtime::store::StoreExt as _;
use mongodb::IndexModel;
use mongodb::bson::{Document, doc};
use mongodb::event::EventHandler;
use mongodb::event::command::CommandEvent;
use mongodb::options::{ClientOptions, IndexOptions};

use super::access::{permanent_error, run_command, server_with_users, url_as};
use super::server::{Server, collection, database, shared_url};
use crate::stores::common::{self, TTL, call_every_method, error_cause, lease};

#[tokio::test]
async fn a_mistake_in_the_database_is_named() {
    let server = server_with_users(&["find", "insert", "update", "remove"]).await;

    for (user, source, database, words) in [
        ("root", "admin", "/clinic.locks?", "has no dot"),
        ("ann", "lockattr", "/admin?", "name the user's database"),
    ] {
        let url = url_as(&server, user, "hunter2", source).replace("/lockattr?", database);
        let text = permanent_error(&url).await;
        assert!(text.contains(words), "{text}");
    }
}

#[tokio::test]
async fn foreign_documents_are_left_unchanged() {
    let (store, records) = collection("others").await;
    let other = doc! {"_id": "job", "owner": "ann", "token": 7_i64};
    records.insert_one(&other).await.unwrap();
    for error in [
        store.acquire_one(&lease("job")).await.map(drop).unwrap_err(),
        store.renew(&lease("job")).await.map(drop).unwrap_err(),
        store.release_one(&lease("job"), None).await.map(drop).unwrap_err(),
        store.inspect("job").await.map(drop).unwrap_err(),
    ] {
        let text = error_cause(&error);
        assert!(!error.is_unknown() && text.contains("not a lock") && text.contains("delete it"), "{text}");
    }
    assert!(store.list(ListRequest::new("", None, 10)).await.unwrap().is_empty());
    assert_eq!(store.collect(Duration::ZERO, 10).await.unwrap(), 0);
    assert_eq!(records.find_one(doc! {"_id": "job"}).await.unwrap(), Some(other));
    // The store works as usual beside that document.
    call_every_method(&store).await.unwrap_or_else(|error| panic!("{}", error_cause(&error)));
}

#[tokio::test]
async fn collections_that_cannot_keep_locks_are_reported() {
    let database = database(&shared_url()).await;
    for name in ["view", "series", "rules", "folded", "unique"] {
        database.collection::<Document>(name).drop().await.unwrap();
    }

    run_command(&database, doc! {"create": "view", "viewOn": "any", "pipeline": []}).await;
    run_command(&database, doc! {"create": "series", "timeseries": {"timeField": "at"}}).await;
    run_command(&database, doc! {"create": "rules", "validator": {"$jsonSchema": {"required": ["name"]}}})
        .await;
    run_command(&database, doc! {"create": "folded", "collation": {"locale": "en", "strength": 2}}).await;
    let unique = IndexOptions::builder().unique(true).build();
    let index = IndexModel::builder().keys(doc! {"name": 1}).options(unique).build();
    database.collection::<Document>("unique").create_index(index).await.unwrap();

    for (name, word) in [
        ("view", "is a view"),
        ("series", "time series"),
        ("rules", "validator"),
        ("folded", "collation"),
        ("unique", "unique index"),
    ] {
        let options = MongoDbOptions::new().collection(name);
        let text = match options.connect(&shared_url()).await {
            Err(error) => error.to_string(),
            Ok(store) => {
                let error = match store.acquire_one(&lease("Job")).await {
                    Ok(_) => store.acquire_one(&lease("job")).await.expect_err(name),
                    Err(error) => error,
                };
                assert!(!error.is_unknown(), "{error:?}");
                error_cause(&error)
            }
        };
        assert!(text.contains(word), "{name}: {text}");
    }
}

#[tokio::test]
async fn keys_that_a_collation_confuses_are_rejected() {
    let database = database(&shared_url()).await;
    database.collection::<Document>("accents").drop().await.unwrap();
    run_command(&database, doc! {"create": "accents", "collation": {"locale": "en", "strength": 1}}).await;
    let store = MongoDbOptions::new().collection("accents").connect(&shared_url()).await.unwrap();
    let job = lease("Job");
    common::must_acquire(&store, &job).await;
    store.release_one(&job, None).await.unwrap();
    // The last key has an extra character, which the collation ignores.
    for key in ["job", "Jób", "Job\u{200b}"] {
        let error = store.acquire_one(&lease(key)).await.expect_err(key);
        assert!(!error.is_unknown() && error_cause(&error).contains("collation"), "{key}: {error:?}");
        assert_eq!(store.inspect("Job").await.unwrap().unwrap().state, RecordState::Free, "{key}");
    }
}

/// Otherwise a failover could lose a grant. The URL cannot weaken this.
#[tokio::test]
async fn every_write_uses_a_journaled_majority_write_concern() {
    let server = Server::start();
    let mut settings = ClientOptions::parse(format!("{}&w=1&journal=false", server.url())).await.unwrap();
    let sent = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&sent);
    settings.command_event_handler = Some(EventHandler::callback(move |event| {
        if let CommandEvent::Started(event) = event {
            seen.lock().unwrap().push(event.command);
        }
    }));
    call_every_method(&MongoDbOptions::new().open(settings))
        .await
        .unwrap_or_else(|error| panic!("{}", error_cause(&error)));
    let sent = sent.lock().unwrap();
    let changes: Vec<_> = sent
        .iter()
        .filter(|command| command.get("findAndModify").or(command.get("delete")).is_some())
        .collect();
    assert!(changes.len() > 5, "{sent:?}");
    for change in changes {
        let concern = change.get_document("writeConcern").unwrap();
        let (acknowledged, journaled) = (concern.get_str("w").unwrap(), concern.get_bool("j").unwrap());
        assert!(acknowledged == "majority" && journaled, "{change}");
    }
}

#[tokio::test]
async fn strings_with_dollar_signs_are_stored_literally() {
    let (store, records) = collection("dollars").await;
    let holder = Holder::new("$owner".to_owned(), 7, "$$ROOT".to_owned());
    let mut job = lease("$token");
    job.holder = Arc::new(holder);
    store.acquire_one(&job).await.unwrap();
    let found = records.find_one(doc! {"_id": "$token"}).await.unwrap().unwrap();
    let holder = found.get_document("holder").unwrap();
    assert_eq!((holder.get_str("host").unwrap(), holder.get_str("label").unwrap()), ("$owner", "$$ROOT"));
    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
}

#[tokio::test]
async fn a_failed_acquisition_does_not_change_the_record() {
    let (store, records) = collection("waiters").await;
    store.acquire_one(&lease("job")).await.unwrap();
    let before = records.find_one(doc! {"_id": "job"}).await.unwrap();
    for _ in 0..10 {
        assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));
    }
    assert_eq!(records.find_one(doc! {"_id": "job"}).await.unwrap(), before);
}

#[tokio::test]
async fn collect_uses_an_index() {
    let (store, records) = collection("old").await;
    let uses = async || {
        let mut indexes = records.aggregate([doc! {"$indexStats": {}}]).await.unwrap();
        let mut uses = 0;
        while indexes.advance().await.unwrap() {
            let index = indexes.deserialize_current().unwrap();
            if index.get_document("key").unwrap().contains_key("changed_at") {
                uses = index.get_document("accesses").unwrap().get_i64("ops").unwrap();
            }
        }
        uses
    };
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    store.release_one(&job, None).await.unwrap();
    assert_eq!(store.collect(TTL, 10).await.unwrap(), 0);
    assert_eq!(uses().await, 1);
}

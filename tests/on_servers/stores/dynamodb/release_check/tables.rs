//! Tables that an application uses too, and the times after which their TTL deletes a record.

use std::time::{Duration, UNIX_EPOCH};

use lockattr::Locker;
use serde_json::{Value, json};

use super::gateway::Gateway;
use super::{call, connect, item_request, new_key, server, stored_item};
use crate::servers::dynamodb::{create_table, url};
use crate::stores::common::permanent_error;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn new_table(keys: &[(&str, &str)]) -> String {
    let table = new_key();
    create_table(server(), &table, keys).unwrap();
    table
}

fn items(table: &str) -> Vec<Value> {
    serde_json::from_value(call("Scan", &json!({"TableName": table}))["Items"].take()).unwrap()
}

async fn listed_keys(locker: &Locker) -> Vec<String> {
    locker.list("", None, 100).await.unwrap().iter().map(|record| record.key.to_string()).collect()
}

#[tokio::test]
async fn an_applications_items_are_neither_changed_nor_taken_for_locks() {
    for sort_key in [None, Some(("SK", "S")), Some(("at", "N"))] {
        let keys: Vec<_> = [("PK", "S")].into_iter().chain(sort_key).collect();
        let table = new_table(&keys);
        let foreign = ["k", "lockattr:taken"].map(|name| {
            let mut item = json!({"PK": {"S": name}, "ttl": {"N": "1"}});
            if let Some((attribute, kind)) = sort_key {
                item[attribute] = json!({kind: if kind == "N" { "0" } else { name }});
            }
            call("PutItem", &json!({"TableName": table, "Item": item}));
            item
        });

        let locker = Locker::connect(&url(server(), &table)).await.unwrap();
        assert_eq!(listed_keys(&locker).await, [""; 0]);
        let guard = locker.lock("k").await.unwrap();
        assert!(permanent_error(locker.lock("taken").await).contains("lockattr did not write"));
        assert_eq!(listed_keys(&locker).await, ["k"]);
        guard.release().await.unwrap();

        let items = items(&table);
        assert!(items.len() == 3 && foreign.iter().all(|item| items.contains(item)), "{items:?}");
    }
}

#[tokio::test]
async fn an_unsuitable_key_is_named() {
    for (keys, parameter, words) in [
        (&[("id", "N")][..], "", "partition key"),
        (&[("id", "S"), ("at", "B")], "", "sort key"),
        (&[("id", "S"), ("at", "N")], "&ttl_attribute=at", "`ttl_attribute=`"),
    ] {
        let text = permanent_error(Locker::connect(&(url(server(), &new_table(keys)) + parameter)).await);
        assert!(text.contains(words), "{text}");
    }
}

#[tokio::test]
async fn any_key_is_a_lock_of_its_own() {
    let table = new_table(&[("pk", "S"), ("sk", "S")]);
    let locker = Locker::connect(&url(server(), &table)).await.unwrap();
    let mut keys = ["a", "A", "a ", "#key", ":new", "\"}", "\\", "lockattr:a", "é", "e\u{301}"];
    keys.sort_unstable();

    let _guard = locker.lock_many(keys).await.unwrap();
    assert_eq!(listed_keys(&locker).await, keys);
}

#[tokio::test]
async fn a_listing_reads_every_page_up_to_a_limit() {
    let (gateway, table) = (Gateway::start(), new_table(&[("pk", "S")]));
    let locker = Locker::connect(&gateway.url(&table)).await.unwrap();
    let _guard = locker.lock_many(["a", "b", "c"]).await.unwrap();
    gateway.play(|mut request| {
        if request.action == "Scan" {
            request.body["Limit"] = json!(1);
        }
        Some(request.forward())
    });
    assert_eq!(listed_keys(&locker).await, ["a", "b", "c"]);

    gateway.take_actions();
    gateway.edit(|response| response.body["LastEvaluatedKey"] = json!({"pk": {"S": "a"}}));
    assert!(permanent_error(locker.list("", None, 10).await).contains("too large"));
    assert_eq!(gateway.take_actions().iter().filter(|action| *action == "Scan").count(), 100);
}

#[tokio::test]
async fn only_the_chosen_attribute_has_a_time_for_ttl() {
    for (parameter, attribute) in [("", "lockattr_ttl"), ("&ttl_attribute=expires%20at", "expires at")] {
        let (locker, key) =
            (Locker::connect(&(url(server(), "locks") + parameter)).await.unwrap(), new_key());
        locker.lock(&key).run(async |_| ()).await.unwrap();

        let item = stored_item(&key);
        let mut names: Vec<_> = item.as_object().unwrap().keys().collect();
        names.retain(|name| *name != attribute);
        names.sort_unstable();
        assert_eq!(names, ["lockattr_record", "lockattr_written_ms", "pk"]);
        assert!(item[attribute]["N"].is_string(), "{item}");
    }
}

/// The time until TTL may delete the record, to the nearest day.
fn days_left(key: &str) -> u64 {
    let seconds = stored_item(key)["lockattr_ttl"]["N"].as_str().unwrap().parse().unwrap();
    let left = Duration::from_secs(seconds).saturating_sub(UNIX_EPOCH.elapsed().unwrap());
    (left + DAY / 2).as_secs() / DAY.as_secs()
}

#[tokio::test]
async fn ttl_begins_a_week_after_a_lease_a_minimum_hold_a_window_or_a_pause() {
    let locker = connect().await;
    let [free, held, shared, kept, yearly, paused] = [(); 6].map(|()| new_key());
    locker.lock(&free).run(async |_| ()).await.unwrap();
    let _held = locker.lock(&held).expires(DAY).await.unwrap();
    let _reader = locker.lock(&shared).read(true).expires(DAY).await.unwrap();
    connect().await.lock(&shared).read(true).run(async |_| ()).await.unwrap();
    locker.lock(&kept).min_hold(DAY).run(async |_| ()).await.unwrap();
    locker.lock(&paused).once_per(DAY).run(async |_| ()).await.unwrap();
    locker.pause(&paused, 300 * DAY).await.unwrap();
    assert_eq!([free, held, shared, kept, paused].map(|key| days_left(&key)), [7, 8, 8, 8, 307]);

    // A plain call must not shorten the time of the window.
    locker.lock(&yearly).once_per(365 * DAY).run(async |_| ()).await.unwrap();
    locker.lock(&yearly).run(async |_| ()).await.unwrap();
    let window_left = 365 - UNIX_EPOCH.elapsed().unwrap().as_secs() / DAY.as_secs() % 365;
    assert!((window_left + 6..=window_left + 8).contains(&days_left(&yearly)), "{}", days_left(&yearly));
}

#[tokio::test]
async fn tokens_keep_growing_after_ttl_has_deleted_a_record() {
    let (locker, key) = (connect().await, new_key());
    let before = locker.lock(&key).run(async |held| held.token()).await.unwrap();
    call("DeleteItem", &item_request(&key));

    assert!(locker.lock(&key).await.unwrap().token() > before);
}

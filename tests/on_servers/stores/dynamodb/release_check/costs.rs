//! The numbers and sizes of requests that the manual states.

use std::time::Duration;

use futures_util::future::join_all;
use lockattr::store::DynamoDbStore;
use lockattr::store::custom::{ListRequest, Store as _};

use super::gateway::{Gateway, header};
use super::{connect, new_key, stored_item};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn a_call_is_one_read_and_two_writes_and_an_idle_locker_is_silent() {
    let gateway = Gateway::start();
    let locker = gateway.connect().await;
    assert_eq!(gateway.take_actions(), ["DescribeTable"]);

    let repeated = new_key();
    for key in [&repeated, &repeated, &new_key()] {
        locker.lock(key).expires(Duration::from_secs(9)).run(async |_| ()).await.unwrap();
        assert_eq!(gateway.take_actions(), ["GetItem", "PutItem", "PutItem"]);
    }
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(gateway.take_actions(), [""; 0]);
}

#[tokio::test]
async fn only_a_listing_scans_the_table() {
    let gateway = Gateway::start();
    let store = DynamoDbStore::connect(&gateway.url("locks")).await.unwrap();
    gateway.take_actions();

    // The shortest retention that a locker accepts.
    assert_eq!(store.collect(HOUR, 10).await.unwrap(), 0);
    store.audit().await.unwrap();
    store.estimate_usage("").await.unwrap();
    assert_eq!(gateway.take_actions(), [""; 0]);

    store.list(ListRequest::new(&new_key(), None, 10)).await.unwrap();
    assert_eq!(gateway.take_actions(), ["Scan"]);
}

#[tokio::test]
async fn no_request_asks_for_a_compressed_response() {
    let gateway = Gateway::start();
    gateway.connect().await.lock(new_key()).run(async |_| ()).await.unwrap();

    let requests = gateway.take_requests();
    let encodings: Vec<_> = requests.iter().map(|request| header(&request.head, "accept-encoding")).collect();
    assert_eq!(encodings, [None; 4]);
}

/// DynamoDB accepts items of 400 KB, and sort keys of 1,024 bytes.
#[tokio::test]
async fn many_readers_and_a_long_key_stay_within_the_limits() {
    let (locker, key) = (connect().await, new_key());
    let readers = join_all((0..100).map(|_| locker.lock(&key).read(true).wait(HOUR).acquire())).await;
    assert!(readers.iter().all(Result::is_ok));
    let bytes = stored_item(&key).to_string().len();
    assert!(bytes < 400_000 / 20, "{bytes}");

    let gateway = Gateway::start();
    let locker = gateway.connect().await.prefix(&"é".repeat(64)).unwrap();
    for key in [key.repeat(8)[..255].to_owned(), "é".repeat(5000)] {
        locker.lock(key).run(async |_| ()).await.unwrap();
    }
    let requests = gateway.take_requests();
    let longest =
        requests.iter().filter_map(|request| request.body["Key"]["pk"]["S"].as_str()).map(str::len).max();
    assert!(longest.is_some_and(|bytes| bytes <= 1024), "{longest:?}");
}

//! Leases are dated by the `Date` header, which these tests set.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use lockattr::Locker;
use lockattr::store::DynamoDbStore;
use lockattr::store::custom::{Acquired, Lease, Owner, Renewed, Store as _};
use lockattr_runtime::store::StoreExt as _;

use super::gateway::{Gateway, Response};
use super::new_key;
use crate::stores::common::{lease, must_acquire, permanent_error};

async fn open(gateway: &Gateway) -> DynamoDbStore {
    DynamoDbStore::connect(&gateway.url("locks")).await.unwrap()
}

/// Stops the gateway's clock at `seconds` after `start`.
fn set_date(gateway: &Gateway, start: Timestamp, seconds: i64) {
    gateway.edit(move |response| response.date = Some(start + SignedDuration::from_secs(seconds)));
}

/// Whether a process that has never seen `key` acquires it at its first attempt.
async fn newcomer_enters(gateway: &Gateway, key: &str) -> bool {
    matches!(open(gateway).await.acquire_one(&lease(key)).await.unwrap(), Acquired::Granted { .. })
}

#[tokio::test]
async fn a_new_process_takes_over_within_four_seconds_but_never_early() {
    let (gateway, start) = (Gateway::start(), Timestamp::now());
    let crashed = Lease::new(new_key(), Owner::random(), Duration::from_millis(60_900));
    set_date(&gateway, start, 0);
    must_acquire(&open(&gateway).await, &crashed).await;

    // A grant at the end of second 0 lasts until 61.9, which is 62.9 on a server that is a second ahead.
    set_date(&gateway, start, 62);
    assert!(!newcomer_enters(&gateway, &crashed.key).await);
    // This is also what a server that is eight seconds ahead says during the lease, so more skew gives two holders.
    set_date(&gateway, start, 64);
    assert!(newcomer_enters(&gateway, &crashed.key).await);
}

#[tokio::test]
async fn a_slow_read_does_not_date_the_lease_early() {
    let (gateway, start) = (Gateway::start(), Timestamp::now());
    let store = open(&gateway).await;
    gateway.play(move |request| {
        let mut response = request.forward();
        response.date = Some(start);
        if request.action == "GetItem" {
            std::thread::sleep(Duration::from_secs(3));
        }
        Some(response)
    });
    let held = lease(&new_key());
    must_acquire(&store, &held).await;

    set_date(&gateway, start, 64);
    assert!(!newcomer_enters(&gateway, &held.key).await);
}

/// A jump of the server's clock looks like a freeze that has stopped all clocks of this process.
#[tokio::test]
async fn a_grant_after_a_freeze_is_not_born_expired() {
    for loses_reply in [false, true] {
        let (gateway, key) = (Gateway::start(), new_key());
        let (thawed, before) = (open(&gateway).await, lease(&key));
        must_acquire(&thawed, &before).await;
        gateway.play(move |request| {
            let reply = request.forward();
            (!loses_reply || request.action != "PutItem").then_some(reply)
        });
        thawed.release_one(&before, None).await.unwrap();

        set_date(&gateway, Timestamp::now(), 90);
        must_acquire(&thawed, &lease(&key)).await;
        assert!(!newcomer_enters(&gateway, &key).await, "{loses_reply}");
    }
}

#[tokio::test]
async fn a_renewal_after_a_freeze_is_not_born_expired() {
    let gateway = Gateway::start();
    let (thawed, held) = (open(&gateway).await, lease(&new_key()));
    must_acquire(&thawed, &held).await;

    set_date(&gateway, Timestamp::now(), 90);
    let is_renewed = matches!(thawed.renew(&held).await.unwrap(), Renewed::Renewed { .. });
    assert_ne!(is_renewed, newcomer_enters(&gateway, &held.key).await);
}

#[tokio::test]
async fn a_throttled_read_dates_a_renewal_after_a_freeze() {
    let (gateway, start) = (Gateway::start(), Timestamp::now());
    let (thawed, held) = (open(&gateway).await, lease(&new_key()));
    set_date(&gateway, start, 0);
    must_acquire(&thawed, &held).await;

    gateway.play(move |request| {
        let mut response = match &*request.action {
            "GetItem" => Response::error(400, "ThrottlingException", ""),
            _ => request.forward(),
        };
        response.date = Some(start + SignedDuration::from_secs(40));
        Some(response)
    });
    assert!(matches!(thawed.renew(&held).await.unwrap(), Renewed::Renewed { .. }));

    set_date(&gateway, start, 80);
    assert!(!newcomer_enters(&gateway, &held.key).await);
}

#[tokio::test]
async fn a_read_after_a_freeze_does_not_shorten_a_minimum_hold() {
    let (gateway, start) = (Gateway::start(), Timestamp::now());
    let (thawed, held) = (open(&gateway).await, lease(&new_key()));
    set_date(&gateway, start, 0);
    must_acquire(&thawed, &held).await;

    set_date(&gateway, start, 35);
    thawed.inspect(&held.key).await.unwrap();
    thawed.release_one(&held, Some(Duration::from_secs(60))).await.unwrap();
    assert!(!newcomer_enters(&gateway, &held.key).await);
}

#[tokio::test]
async fn a_read_after_a_freeze_does_not_let_a_writer_pass_a_reader() {
    let (gateway, start, key) = (Gateway::start(), Timestamp::now(), new_key());
    set_date(&gateway, start, 0);
    let _reader = gateway.connect().await.lock(&key).read(true).await.unwrap();
    let thawed = gateway.connect().await;
    thawed.lock(&key).read(true).run(async |_| ()).await.unwrap();

    set_date(&gateway, start, 35);
    thawed.inspect(&key).await.unwrap();
    let writer = thawed.lock(&key).wait(Duration::from_secs(1)).await;
    assert!(writer.is_err_and(|error| error.is_busy()));
}

#[tokio::test]
async fn a_response_without_a_date_is_refused() {
    let gateway = Gateway::start();
    let (locker, key) = (gateway.connect().await, new_key());
    locker.lock(&key).run(async |_| ()).await.unwrap();
    gateway.take_actions();

    gateway.edit(|response| response.date = None);
    assert!(permanent_error(Locker::connect(&gateway.url("locks")).await).contains("`Date`"));
    assert!(permanent_error(locker.lock(&key).await).contains("`Date`"));
    assert!(!gateway.take_actions().contains(&"PutItem".to_owned()));
}

//! Races, stale reads, throttling, and requests whose outcome is unknown.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use futures_util::future::join_all;
use lockattr::{LockError, Locker};
use serde_json::json;

use super::gateway::{Gateway, Request, Response};
use super::{connect, new_key};

const SECOND: Duration = Duration::from_secs(1);
const THROTTLES: [(u16, &str); 5] = [
    (400, "ThrottlingException"),
    (400, "ProvisionedThroughputExceededException"),
    (400, "RequestLimitExceeded"),
    // Of a global table with strong consistency, and of an application's transaction.
    (409, "ReplicatedWriteConflictException"),
    (400, "TransactionConflictException"),
];

fn throttled() -> Response {
    Response::error(400, "ProvisionedThroughputExceededException", "")
}

/// Removes these parameters from a request, as a control.
fn strip(request: &mut Request, names: &[&str]) {
    request.body.as_object_mut().unwrap().retain(|name, _| !names.contains(&name.as_str()));
}

/// How many of two processes acquire a key that both have read as free.
async fn winners_of_a_race(is_used_key: bool, stripped: &'static [&str]) -> usize {
    let (gateway, key) = (Gateway::start(), new_key());
    let lockers = [gateway.connect().await, gateway.connect().await];
    if is_used_key {
        connect().await.lock(&key).run(async |_| ()).await.unwrap();
    }

    let (reads, both_have_read) = (AtomicUsize::new(0), Barrier::new(2));
    gateway.play(move |mut request| {
        strip(&mut request, stripped);
        let response = request.forward();
        if request.action == "GetItem" && reads.fetch_add(1, SeqCst) < 2 {
            both_have_read.wait();
        }
        Some(response)
    });
    let guards = join_all(lockers.iter().map(|locker| locker.lock(&key).acquire_if_free())).await;
    guards.into_iter().filter_map(Result::unwrap).count()
}

#[tokio::test]
async fn only_the_condition_decides_a_race() {
    const CONDITION: &[&str] =
        &["ConditionExpression", "ExpressionAttributeNames", "ExpressionAttributeValues"];
    for is_used_key in [false, true] {
        assert_eq!(winners_of_a_race(is_used_key, &[]).await, 1);
        assert_eq!(winners_of_a_race(is_used_key, CONDITION).await, 2);
    }
}

/// Whether a key that was just released is seen as free by a listing and by a call, if reads are stale by default.
async fn is_release_seen(stripped: &'static [&str]) -> [bool; 2] {
    let (gateway, key) = (Gateway::start(), new_key());
    let guard = connect().await.lock(&key).await.unwrap();
    let stale = super::stored_item(&key);
    guard.release().await.unwrap();

    let locker = gateway.connect().await;
    gateway.play(move |mut request| {
        strip(&mut request, stripped);
        let is_stale = request.action != "PutItem" && request.body["ConsistentRead"] != true;
        Some(if is_stale {
            Response::new(200, json!({"Item": stale, "Items": [stale]}))
        } else {
            request.forward()
        })
    });
    [
        locker.list(&key, None, 1).await.unwrap().is_empty(),
        locker.lock(&key).acquire_if_free().await.unwrap().is_some(),
    ]
}

#[tokio::test]
async fn every_read_is_consistent() {
    assert_eq!(is_release_seen(&[]).await, [true; 2]);
    assert_eq!(is_release_seen(&["ConsistentRead"]).await, [false; 2]);
}

/// Runs each kind of lock twice. Each must be held until its release, and free afterwards.
async fn assert_locks_work(locker: &Locker) {
    let (key, other, rival) = (new_key(), new_key(), connect().await);
    let lock = || locker.lock(&key);
    for request in [lock(), lock(), lock().read(true), lock().permits(2), locker.lock_many([&key, &other])] {
        let guard = request.await.unwrap();
        assert!(rival.lock(&key).acquire_if_free().await.unwrap().is_none());
        guard.release().await.unwrap();
        rival.lock(&key).run(async |_| ()).await.unwrap();
    }

    let job = locker.lock(new_key()).once_per(365 * 24 * 3600 * SECOND).rerun_failed(true);
    job.clone().run_fallible(async |_| Err::<(), _>("it fails")).await.unwrap().unwrap_err();
    job.clone().run_fallible(async |_| Ok::<_, ()>(())).await.unwrap().unwrap();
    assert!(job.await.unwrap_err().is_done());
}

#[tokio::test]
async fn writes_may_be_applied_without_an_answer_or_twice() {
    let faults: [fn(&Request) -> Option<Response>; 3] = [
        |_| Some(Response::error(500, "InternalServerError", "")),
        |_| None,
        |request| Some(request.forward()),
    ];
    for fault in faults {
        let gateway = Gateway::start();
        gateway.play(move |request| {
            let response = request.forward();
            if request.action == "PutItem" { fault(&request) } else { Some(response) }
        });
        assert_locks_work(&gateway.connect().await).await;
    }
}

#[tokio::test]
async fn a_write_that_arrives_after_later_ones_changes_nothing() {
    let (gateway, key) = (Gateway::start(), new_key());
    gateway.connect().await.lock(&key).run(async |_| ()).await.unwrap();
    let _successor = connect().await.lock(&key).await.unwrap();
    let item = super::stored_item(&key);

    let mut writes = gateway.take_requests();
    writes.retain(|request| request.action == "PutItem");
    assert_eq!(writes.len(), 2);
    for write in writes {
        write.forward();
        assert_eq!(super::stored_item(&key), item);
    }
}

#[tokio::test]
async fn an_idle_connection_may_be_closed_when_it_is_used_again() {
    let (gateway, key) = (Gateway::start(), new_key());
    let locker = gateway.connect().await;
    let close_next = || {
        let is_closed = AtomicBool::new(false);
        gateway.play(move |request| is_closed.swap(true, SeqCst).then(|| request.forward()));
    };

    for _ in 0..2 {
        close_next();
        let guard = locker.lock(&key).await.unwrap();
        close_next();
        guard.release().await.unwrap();
        connect().await.lock(&key).run(async |_| ()).await.unwrap();
    }
}

#[tokio::test]
async fn throttling_is_retried_under_each_name() {
    let gateway = Gateway::start();
    let locker = gateway.connect().await;
    for (status, name) in THROTTLES {
        for action in ["GetItem", "PutItem"] {
            let inject = || gateway.inject(action, (0..2).map(|_| Response::error(status, name, "")));
            inject();
            let guard = locker.lock(new_key()).await.unwrap();
            inject();
            guard.release().await.unwrap();
        }
    }
}

#[tokio::test]
async fn every_kind_of_lock_works_while_every_third_request_is_throttled() {
    let gateway = Gateway::start();
    let requests = AtomicUsize::new(0);
    gateway.play(move |request| {
        Some(if requests.fetch_add(1, SeqCst).is_multiple_of(3) { throttled() } else { request.forward() })
    });
    // Without a `wait`, one slow response can use up the five seconds in which a throttled call is retried.
    assert_locks_work(&gateway.connect().await.default_wait(30 * SECOND)).await;
}

#[tokio::test]
async fn lasting_throttling_is_a_store_error_and_not_busy() {
    let calls = ["GetItem", "PutItem"].map(async |action| {
        let gateway = Gateway::start();
        let locker = gateway.connect().await;
        gateway.play(move |request| {
            Some(if request.action == action { throttled() } else { request.forward() })
        });
        locker.lock(new_key()).wait(SECOND).await.unwrap_err()
    });
    for error in join_all(calls).await {
        assert!(matches!(error, LockError::Store { .. }) && error.is_retryable(), "{error}");
        assert!(error.to_string().contains("throttled"), "{error}");
    }
}

/// Waiters can use up a table's read capacity, but they must not use its write capacity too.
#[tokio::test]
async fn a_holder_outlasts_twenty_waiters_and_throttled_reads() {
    const LEASE: Duration = Duration::from_secs(6);
    let (holders, waiters, key) = (Gateway::start(), Gateway::start(), new_key());
    let guard = holders.connect().await.lock(&key).expires(LEASE).await.unwrap();

    // Every other renewal is throttled too.
    let was_throttled = AtomicBool::new(false);
    let renewals = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&renewals);
    holders.play(move |request| {
        if request.action == "GetItem" || !was_throttled.fetch_not(SeqCst) {
            return Some(throttled());
        }
        counted.fetch_add(1, SeqCst);
        Some(request.forward())
    });

    let waits = (0..20).map(async |_| waiters.connect().await.lock(&key).wait(LEASE + SECOND).await);
    assert!(join_all(waits).await.iter().all(|result| result.as_ref().is_err_and(LockError::is_busy)));
    assert!(!waiters.take_actions().contains(&"PutItem".to_owned()));
    assert!(guard.is_held() && renewals.load(SeqCst) >= 2);
    guard.release().await.unwrap();
}

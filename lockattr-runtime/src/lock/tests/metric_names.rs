//! `metrics_name`, and the metrics of elections and takeovers.

use std::collections::BTreeSet;
use std::future::pending;
use std::io;

use tokio::time::sleep;

use super::metric_values::{SummingRecorder, with_recorder};
use super::*;
use crate::options::LockOptions;
use crate::store::{Fault, Verb};

fn templates(sums: &SummingRecorder) -> BTreeSet<String> {
    sums.templates.lock().expect("no panic").iter().map(|(_, template)| template.clone()).collect()
}

/// The numbers of candidates and leaders, once the elections have settled.
async fn election(sums: &SummingRecorder) -> (f64, f64) {
    sleep(SECOND / 2).await;
    (sums.gauge("lockattr_candidates"), sums.gauge("lockattr_leader"))
}

#[test]
fn every_series_of_every_lock_type_has_the_name() {
    with_recorder(async |sums| {
        let (locker, store) = faulty_locker();
        let named = |keys: &[&str]| {
            locker.lock_many(keys).metrics_name("sync").options(LockOptions::default()).expires(SECOND)
        };
        let requests = [
            named(&["plain"]),
            named(&["second", "first"]),
            named(&["shared"]).read(true),
            named(&["semaphore"]).permits(2),
            named(&["job"]).once_per(3600 * SECOND).rerun_failed(true),
        ];

        for request in requests {
            let guard = request.clone().await.expect("it is free");
            let rival = request.clone().options(LockOptions::default());
            assert!(rival.wait(SECOND).await.unwrap_err().is_busy());
            store.faults().always(Verb::Renew, Fault::Refuse);
            guard.lost().await;
            store.faults().heal();
            drop(guard);

            let request = request.wait(5 * SECOND);
            request.run_fallible(async |_| io::Result::Ok(())).await.unwrap().unwrap();
        }
        assert_eq!(templates(sums), BTreeSet::from(["sync".to_owned()]));
    });
}

#[test]
fn a_name_changes_neither_errors_nor_holders_nor_earlier_clones() {
    with_recorder(async |sums| {
        let (locker, _) = locker();
        let unnamed = locker.lock("sync:acme");
        let named = unnamed.clone().metrics_name("tenants");

        let guard = named.clone().await.expect("it is free");
        let holder = locker.leader("sync:acme").await.unwrap().expect("it is held");
        let error = named.await.unwrap_err();
        let text = format!("{holder} {holder:?} {error} {error:?}");
        assert!(!text.contains("tenants") && text.contains("sync:acme"), "{text}");

        guard.release().await.expect("it was ours");
        let _guard = unnamed.await.expect("it is free");
        assert_eq!(templates(sums), BTreeSet::from([String::new(), "tenants".to_owned()]));
    });
}

#[test]
fn elections_count_until_they_end_or_are_dropped() {
    with_recorder(async |sums| {
        let (locker, _) = locker();
        let request = locker.lock("outbox").metrics_name("outbox");

        let short = tokio::spawn(request.clone().lead(async |_| sleep(10 * SECOND).await));
        assert_eq!(election(sums).await, (1.0, 1.0));
        let forever = tokio::spawn(request.clone().lead_forever(async |_| pending::<io::Result<()>>().await));
        let campaign = request.clone().campaign().expect("it is valid");
        assert_eq!(election(sums).await, (3.0, 1.0));

        short.await.unwrap().unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(election(sums).await, (2.0, 1.0));
        forever.abort();
        drop(campaign);
        assert_eq!(election(sums).await, (0.0, 0.0));

        wait_until_settled(&locker, "outbox", 10).await;
        let _campaign = request.campaign().expect("it is valid");
        assert_eq!(election(sums).await, (1.0, 1.0));
        locker.shutdown(SECOND).await;
        assert_eq!(election(sums).await, (0.0, 0.0));
        assert_eq!(templates(sums), BTreeSet::from(["outbox".to_owned()]));
    });
}

#[test]
fn a_candidate_stays_one_through_an_outage_and_after_a_failed_term() {
    with_recorder(async |sums| {
        let (locker, store) = faulty_locker();
        let campaign = locker.lock("scheduler").expires(SECOND).campaign().expect("it is valid");
        assert_eq!(election(sums).await, (1.0, 1.0));

        store.faults().always(Verb::Renew, Fault::Refuse);
        store.faults().always(Verb::Acquire, Fault::Refuse);
        sleep(5 * SECOND).await;
        assert_eq!(election(sums).await, (1.0, 0.0));

        drop(campaign);
        store.faults().heal();
        tokio::spawn(locker.lock("outbox").lead_forever(async |_| Err(io::Error::other("it fails"))));
        assert_eq!(election(sums).await, (1.0, 0.0));
    });
}

#[test]
fn a_grant_after_a_crash_is_a_takeover_but_not_one_after_a_release() {
    with_recorder(async |sums| {
        let (locker, _) = locker();
        let request = locker.lock("order").expires(SECOND).wait(5 * SECOND);
        request.clone().run(async |_| ()).await.expect("it is free");
        let _crashed = request.clone().renew(false).await.expect("it is free");
        assert_eq!(sums.count("lockattr_taken_over_total", ""), 0);

        let _successor = request.await.expect("the lease expires");
        assert_eq!(sums.count("lockattr_taken_over_total", ""), 1);
    });
}

/// `increase()` misses an event if the series begins with it.
#[test]
fn a_process_without_a_grant_has_the_zeros_too() {
    for waits in [false, true] {
        with_recorder(async |sums| {
            let store = store();
            let lockers = [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
            let _leader = lockers[0].lock("outbox").await.expect("it is free");

            let request = lockers[1].lock("outbox").metrics_name("standby");
            let _campaign = waits.then(|| request.clone().campaign());
            assert!(waits || request.await.unwrap_err().is_busy());
            sleep(SECOND).await;

            let series = ("lockattr_taken_over_total".to_owned(), "standby".to_owned());
            assert!(sums.templates.lock().expect("no panic").contains(&series), "{waits}");
        });
    }
}

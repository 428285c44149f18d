//! Old records are removed, by each locker at most once an hour and in bounded steps.

use super::log::Log;
use super::*;
use crate::store::{Fault, FaultStore, Verb};

#[tokio::test(start_paused = true)]
async fn a_locker_collects_at_most_once_an_hour() {
    let (locker, store) = faulty_locker();
    for minute in 0..180_u32 {
        drop(locker.lock("k").acquire().await.expect("it is free"));
        tokio::time::sleep(60 * SECOND).await;
        // A short-lived process rarely collects at all.
        assert_eq!(store.faults().calls(Verb::Collect), usize::try_from(minute / 60).expect("small"));
    }
}

#[tokio::test(start_paused = true)]
async fn records_are_kept_for_the_configured_retention() {
    const HOUR: Duration = Duration::from_secs(3600);
    let new = || Locker::simulated(store(), &SimMachine::new(1));
    for (locker, hours) in [
        (new().retention(2 * HOUR), 2),
        // The lock delay needs the record, whichever is set first.
        (new().retention(2 * HOUR).map(|locker| locker.lock_delay(5 * HOUR)), 5),
    ] {
        let locker = locker.expect("it is long enough");
        let used =
            async |key| locker.lock(key).acquire().await.expect("it is free").release().await.expect("ours");
        used("once").await;
        for hour in 1..=hours + 1 {
            tokio::time::sleep(HOUR + SECOND).await;
            used("often").await;
            tokio::time::sleep(SECOND).await;
            let is_there = locker.inspect("once").await.expect("the store answers").is_some();
            assert_eq!(is_there, hour < hours, "{hour} of {hours}");
        }
    }
    for (locker, retention) in [(new(), HOUR / 2), (new().lock_delay(3 * HOUR), 2 * HOUR)] {
        let rejected = locker.retention(retention).expect_err("it is too short").to_string();
        assert!(rejected.contains("at least"), "{rejected}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_off_keys_are_collected_in_bounded_batches() {
    let (locker, store) = faulty_locker();
    for number in 0..2_500 {
        locker
            .lock(format!("order:{number}"))
            .acquire()
            .await
            .expect("it is free")
            .release()
            .await
            .expect("ours");
    }
    let before = store.faults().calls(Verb::Collect);
    tokio::time::sleep(2 * 3_600 * SECOND).await;
    locker.lock("k").acquire().await.expect("it is free").release().await.expect("it was ours");
    tokio::time::sleep(SECOND).await;
    assert_eq!(store.faults().calls(Verb::Collect) - before, 3);
    assert!(locker.inspect("order:0").await.expect("the store answers").is_none());
    assert!(locker.inspect("k").await.expect("the store answers").is_some());
}

#[tokio::test(start_paused = true)]
async fn only_repeated_failures_are_a_warning() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let store = FaultStore::new(store());
    store.faults().always(Verb::Collect, Fault::Refuse);
    let locker = Locker::simulated(store.clone(), &SimMachine::new(1));
    for (seconds, calls, warnings) in [(3_600, 0, 0), (90, 2, 0), (3_000, 3, 1)] {
        drop(locker.lock("k").acquire().await.expect("it is free"));
        tokio::time::sleep(seconds * SECOND).await;
        assert_eq!(store.faults().calls(Verb::Collect), calls);
        assert_eq!(log.text().matches("event WARN").count(), warnings);
    }
}

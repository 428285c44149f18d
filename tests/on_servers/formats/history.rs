//! The note with a job's last success, in each form that has been stored. Never edit these labels.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use lockattr::Locker;
use lockattr::lease::Holder;
use lockattr::store::SqliteStore;
use lockattr::store::custom::{Lease, Owner};
use lockattr_runtime::store::StoreExt as _;

#[tokio::test]
async fn stored_notes_are_read_and_hidden() {
    let directory = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(directory.path().join("locks.db")).await.unwrap();
    let locker = Locker::new(store.clone()).prefix("").unwrap();
    let time = Some(UNIX_EPOCH + Duration::from_secs(1_799_375_400));

    for (label, shown, last_success, follows_failure) in [
        ("report [lockattr: last success 1799375400]", "report", time, false),
        ("report [lockattr: last success 1799375400, failed since]", "report", time, true),
        (
            " [lockattr: last success none, failed since] [lockattr: cancelled]",
            " [lockattr: cancelled]",
            None,
            true,
        ),
    ] {
        let mut lease = Lease::new(label, Owner::random(), Duration::from_hours(1));
        lease.holder = Arc::new(Holder::new("web1", 7, label));
        store.acquire_one(&lease).await.unwrap();

        let run = locker.inspect(label).await.unwrap().unwrap().last_run.unwrap();
        assert_eq!((run.last_success, run.follows_failure), (last_success, follows_failure), "{label}");
        assert_eq!(run.holder.unwrap().label, shown);
    }
}

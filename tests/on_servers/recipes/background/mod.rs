//! Accepted work meets a second request, a shutdown and a store that hangs.

use std::sync::Mutex;

use lockattr::SimMachine;
use lockattr::store::{Fault, FaultStore, MemoryStore, Verb};
use lockattr::testing::{isolate_paused, isolate_with};

include!("guide.rs");

const SYNC_TIME: Duration = Duration::from_secs(30);

static SYNCED: Mutex<Vec<String>> = Mutex::new(Vec::new());

async fn sync(tenant: &str) -> anyhow::Result<()> {
    tokio::time::sleep(SYNC_TIME).await;
    // During a shutdown, a task with a guard could not make this call.
    drop(lockattr::installed().unwrap().lock("partner").permits(4).await?);
    SYNCED.lock().unwrap().push(tenant.to_owned());
    Ok(())
}

fn is_synced(tenant: &str) -> bool {
    SYNCED.lock().unwrap().iter().any(|synced| synced == tenant)
}

#[tokio::test(start_paused = true)]
async fn accepted_work_rejects_a_second_request_and_finishes_in_the_grace_period() {
    let locks = isolate_paused();
    let tenant = "org:7";
    assert!(!is_syncing(&locks, tenant).await.unwrap());

    assert_eq!(start_sync(&locks, tenant.to_owned()).await.unwrap(), 202);
    assert_eq!(start_sync(&locks, tenant.to_owned()).await.unwrap_err().http_status(), 409);
    assert!(is_syncing(&locks, tenant).await.unwrap() && !is_synced(tenant));

    assert!(locks.shutdown(2 * SYNC_TIME).await.is_empty());
    assert!(is_synced(tenant) && !is_syncing(&locks, tenant).await.unwrap());
}

#[test]
fn work_that_outlasts_the_grace_period_is_lost_and_keeps_its_key() {
    #[tokio::main(flavor = "current_thread")]
    async fn serve(locker: Locker) {
        let locks = isolate_with(locker);
        start_sync(&locks, "cut".to_owned()).await.unwrap();
        assert_eq!(locks.shutdown(Duration::ZERO).await.len(), 1);
    }

    #[tokio::main(flavor = "current_thread")]
    async fn succeed(locker: Locker, server: &SimMachine) {
        let locks = isolate_with(locker);
        // This wait would see a release from the background.
        assert!(locks.lock("sync:cut").wait(Duration::from_secs(1)).await.unwrap_err().is_busy());
        assert!(is_syncing(&locks, "cut").await.unwrap());

        server.jump(Duration::from_secs(60));
        assert!(!is_syncing(&locks, "cut").await.unwrap() && !is_synced("cut"));
        start_sync(&locks, "cut".to_owned()).await.unwrap();
    }

    let server = SimMachine::new(0);
    let clock = server.clone();
    let store = MemoryStore::with_clock(move || (clock.now(), Duration::from_nanos(clock.now().as_nanos())));
    serve(Locker::new(store.clone()));
    succeed(Locker::new(store), &server);
}

#[tokio::test(start_paused = true)]
async fn the_status_of_a_frozen_store_fails_after_two_seconds() {
    let store = FaultStore::new(MemoryStore::new());
    store.faults().always(Verb::Inspect, Fault::Hang);
    let locks = isolate_with(Locker::simulated(store, &SimMachine::new(1)));

    let started = tokio::time::Instant::now();
    is_syncing(&locks, "frozen").await.unwrap_err();
    assert_eq!(started.elapsed().as_secs(), 2);
}

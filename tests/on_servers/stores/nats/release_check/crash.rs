//! A server that crashes can bring back the message before a purged one, which for a released key is its grant.

use lockattr::store::NatsStore;
use lockattr::store::custom::{ListRequest, Store as _};
use lockattr::{LockError, Locker, distributed_lock};

use super::clock::ShiftedServer;
use super::start;

#[distributed_lock(keys = ["from:{id}", "to:{id}"], expires = "6h", wait = 10, locker = locker)]
async fn export(locker: &Locker, id: u8) -> Result<(), LockError> {
    Ok(())
}

#[tokio::test]
async fn a_released_long_lease_stays_free_after_a_collection_and_a_crash() {
    let mut server = start();
    let shifted = ShiftedServer::start(&server).await;
    let url = server.url_at(shifted.address);
    let store = NatsStore::connect(&url).await.unwrap();
    let locker = Locker::new(store.clone());
    // This record keeps the server from deleting the file that has the grants.
    locker.lock("kept").run(async |_| ()).await.unwrap();
    for id in 0..5 {
        export(&locker, id).await.unwrap();
    }

    shifted.forward(2 * 60);
    let removed = store.collect(store.info().retention, 100).await.unwrap();
    locker.lock("later").run(async |_| ()).await.unwrap();
    server.kill().unwrap();
    server.restart().unwrap();

    let held = NatsStore::connect(&url).await.unwrap().list(ListRequest::new("", None, 100)).await.unwrap();
    assert!(held.is_empty(), "{} keys are held again", held.len());
    assert_eq!(removed, 0);
}

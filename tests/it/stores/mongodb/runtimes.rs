//! The application's own client ends with the application's runtime, but the keeper goes on.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use lockattr::store::custom::Store as _;
use lockattr::store::{MongoDbOptions, MongoDbStore};
use lockattr_runtime::store::StoreExt as _;
use mongodb::Client;
use tokio::runtime::Builder;

use super::server::shared_url;
use crate::children::ChildProcess;
use crate::stores::common::{error_cause, lease, must_acquire};

const CHILD_ENV: &str = "LOCKATTR_TEST_MONGODB_RUNTIMES";

async fn open_and_collect_a_record(url: &str) -> MongoDbStore {
    let client = Client::with_uri_str(url).await.unwrap();
    let store = MongoDbOptions::new().collection("runtimes").notify(true).from_client(&client);
    let held = lease("k");
    must_acquire(&store, &held).await;
    store.release_one(&held, None).await.unwrap();
    // The server's clock must first move past the release.
    while store.inspect("k").await.unwrap().is_some() {
        store.collect(Duration::ZERO, 10).await.unwrap();
    }
    store
}

#[test]
fn requests_that_outlive_the_clients_runtime_fail_without_a_panic() {
    let Ok(url) = std::env::var(CHILD_ENV) else {
        let name =
            "stores::mongodb::runtimes::requests_that_outlive_the_clients_runtime_fail_without_a_panic";
        return assert!(ChildProcess::start(name, CHILD_ENV, shared_url()).0.wait().unwrap().success());
    };
    // The keeper survives a panic, so the test would not notice it.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(1)
    }));

    let [application, other] = [(); 2].map(|()| Builder::new_current_thread().enable_all().build().unwrap());
    let store = application.block_on(open_and_collect_a_record(&url));
    let mut pending = pin!(store.collect(Duration::ZERO, 10));
    assert!(pending.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(application);

    // The keeper starts the change stream before it handles the later request.
    let _watch = store.watch().unwrap();
    for error in [other.block_on(pending).unwrap_err(), other.block_on(store.inspect("k")).unwrap_err()] {
        assert!(error_cause(&error).contains("has shut down"), "{error:?}");
    }
}

//! How many commands a request takes.

use std::sync::{Arc, Mutex};

use lockattr::store::MongoDbOptions;
use lockattr::store::custom::{Acquired, Store as _};
use lockattr_runtime::store::StoreExt as _;
use mongodb::event::{EventHandler, command::CommandEvent};
use mongodb::options::ClientOptions;

use super::server::{collection, shared_url};
use crate::stores::common::{TTL, eventually, lease, must_acquire};

#[tokio::test]
async fn a_rejection_takes_one_command_and_reports_the_time_left() {
    let (holder, _) = collection("round_trips").await;
    must_acquire(&holder, &lease("job")).await;

    let commands = Arc::<Mutex<Vec<String>>>::default();
    let sent = Arc::clone(&commands);
    let mut settings = ClientOptions::parse(shared_url()).await.unwrap();
    settings.command_event_handler = Some(EventHandler::callback(move |event| {
        if let CommandEvent::Started(event) = event {
            sent.lock().unwrap().push(event.command_name);
        }
    }));
    let store = MongoDbOptions::new().collection("round_trips").open(settings);
    eventually(async || store.inspect("job").await).await;
    commands.lock().unwrap().clear();

    // The time left must come from the server's clock, and not from the record's last change.
    let pause = TTL / 200;
    tokio::time::sleep(pause).await;
    let response = store.acquire_one(&lease("job")).await.unwrap();
    assert!(
        matches!(response, Acquired::Taken { remaining, .. } if remaining + pause <= TTL),
        "{response:?}"
    );
    assert_eq!(*commands.lock().unwrap(), ["findAndModify"]);
}

//! Only a standalone server gets `w: 1`. `topologies` has the larger deployments.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use lockattr::store::custom::Store as _;
use lockattr::store::{MongoDbOptions, MongoDbStore};
use lockattr::{LockBuilder, Locker};
use mongodb::Client;
use mongodb::bson::{Document, doc};
use mongodb::event::{EventHandler, cmap::CmapEvent, command::CommandEvent, sdam::SdamEvent};
use mongodb::options::ClientOptions;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::servers::Server;
use crate::servers::mongodb::{MongoDb, REPLICA_SET};
use crate::stores::common::{TTL, eventually};

const ONE: &str = "w: 1, j: true";
pub(super) const MAJORITY: &str = "w: \"majority\", j: true";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Write {
    Single,
    Batched,
    CompareAndSwap,
}

/// A locker whose writes are recorded with their write concerns.
pub(super) struct Watched {
    name: String,
    locker: Locker,
    sent: Arc<Mutex<BTreeSet<(Write, String)>>>,
}

impl Watched {
    /// A locker for each query string.
    pub(super) async fn open_all(hosts: impl std::fmt::Display, queries: &[&str]) -> Vec<Self> {
        let mut all = Vec::new();
        for query in queries {
            all.push(Self::open(&format!("mongodb://{hosts}/app?{query}")).await);
        }
        all
    }

    async fn open(url: &str) -> Self {
        let sent = Arc::<Mutex<BTreeSet<_>>>::default();
        let recorded = Arc::clone(&sent);
        let mut settings = ClientOptions::parse(url).await.unwrap();
        settings.command_event_handler = Some(EventHandler::callback(move |event| {
            if let CommandEvent::Started(event) = event {
                recorded.lock().unwrap().extend(describe_write(&event.command));
            }
        }));

        Self { name: url.to_owned(), locker: Locker::new(MongoDbOptions::new().open(settings)), sent }
    }

    fn lock(&self) -> LockBuilder {
        static KEYS: AtomicUsize = AtomicUsize::new(0);
        self.locker.lock(format!("key:{}", KEYS.fetch_add(1, Ordering::Relaxed))).wait(TTL)
    }

    /// Writes in every way. These writes, and all others since the last call, must have `concern`.
    async fn expect(&self, concern: &str) {
        self.lock().run(async |_| ()).await.unwrap();
        self.lock().permits(2).run(async |_| ()).await.unwrap();
        let started = Instant::now();
        while !self.sent.lock().unwrap().iter().any(|(write, _)| *write == Write::Batched) {
            assert!(started.elapsed() < TTL, "no requests are batched");
            try_join_all((0..20).map(|_| self.lock().run(async |_| ()))).await.unwrap();
        }

        let expected = [Write::Single, Write::Batched, Write::CompareAndSwap];
        let expected = BTreeSet::from(expected.map(|write| (write, concern.to_owned())));
        let sent = std::mem::take(&mut *self.sent.lock().unwrap());
        assert_eq!(sent, expected, "{}", self.name);
    }

    pub(super) async fn expect_all(all: &[Self], concern: &str) {
        for watched in all {
            watched.expect(concern).await;
        }
    }
}

fn describe_write(command: &Document) -> Option<(Write, String)> {
    let write = match command.keys().next()?.as_str() {
        "update" => Write::Batched,
        "findAndModify" if command.get_document("update").is_ok() => Write::CompareAndSwap,
        "findAndModify" => Write::Single,
        _ => return None,
    };
    let concern = command.get_document("writeConcern").cloned().unwrap_or_default();
    let field = |name| concern.get(name).map_or_default(ToString::to_string);
    Some((write, format!("w: {}, j: {}", field("w"), field("j"))))
}

#[tokio::test]
async fn a_standalone_server_gets_w_1_until_it_becomes_a_replica_set() {
    let mut server = Server::start(MongoDb::standalone(&[])).unwrap();
    let address = server.endpoint.address();
    let lockers =
        Watched::open_all(address, &["", "directConnection=true", "w=majority&journal=false"]).await;
    Watched::expect_all(&lockers, ONE).await;
    // A server that the driver knows is usable even if the time for selecting one is over.
    Watched::expect_all(&Watched::open_all(address, &["serverSelectionTimeoutMS=0"]).await, ONE).await;

    let holder = Watched::open(&format!("mongodb://{address}/app")).await.locker;
    let guard = holder.lock("held").expires(10 * TTL).wait(TTL).acquire().await.unwrap();
    server.kill().unwrap();
    // The application's clients run on this thread, so they must be able to notice the restart.
    let convert = move || server.restart_as(MongoDb::default()).map(|()| server);
    let _server = tokio::task::spawn_blocking(convert).await.unwrap().unwrap();

    Watched::expect_all(&lockers, MAJORITY).await;
    let error = lockers[0].locker.lock("held").wait(Duration::ZERO).acquire().await.unwrap_err();
    assert!(error.is_busy(), "{error}");
    drop(guard);
}

#[tokio::test]
async fn a_replica_set_keeps_majority_through_a_step_down() {
    let server = Server::start(MongoDb::default()).unwrap();
    let address = server.endpoint.address();
    let named = format!("replicaSet={REPLICA_SET}");
    let queries =
        ["", &named, "directConnection=true", "w=1&journal=false&readPreference=secondaryPreferred"];
    let lockers = Watched::open_all(address, &queries).await;
    Watched::expect_all(&lockers, MAJORITY).await;
    Watched::expect_all(&Watched::open_all(address, &["serverSelectionTimeoutMS=0"]).await, MAJORITY).await;

    let admin = Client::with_uri_str(server.url()).await.unwrap().database("admin");
    admin
        .run_command(doc! {"replSetStepDown": 2, "secondaryCatchUpPeriodSecs": 0, "force": true})
        .await
        .unwrap();
    // These first see the server while it is a secondary.
    let late = Watched::open_all(address, &["directConnection=true"]).await;
    Watched::expect_all(&late, MAJORITY).await;
    Watched::expect_all(&lockers, MAJORITY).await;
}

/// A store whose driver only sends a heartbeat if a selection has to wait, and the number of its heartbeats.
async fn count_heartbeats(address: SocketAddr) -> (MongoDbStore, Arc<AtomicUsize>) {
    let url = format!("mongodb://{address}/?serverMonitoringMode=poll&heartbeatFrequencyMS=3600000");
    let heartbeats = Arc::<AtomicUsize>::default();
    let counted = Arc::clone(&heartbeats);
    let mut settings = ClientOptions::parse(url).await.unwrap();
    settings.sdam_event_handler = Some(EventHandler::callback(move |event| {
        counted.fetch_add(matches!(event, SdamEvent::ServerHeartbeatStarted(_)).into(), Ordering::Relaxed);
    }));
    (MongoDbOptions::new().open(settings), heartbeats)
}

/// With the driver's `tracing-unstable`, each selection that waits is also logged.
#[tokio::test]
async fn no_selection_waits_for_a_known_standalone_server() {
    let server = Server::start(MongoDb::standalone(&[])).unwrap();
    let (store, heartbeats) = count_heartbeats(server.endpoint.address()).await;
    eventually(async || store.inspect("job").await).await;
    let before = heartbeats.load(Ordering::Relaxed);

    // Waiting selections would cause two heartbeats a second. The very first one may still cause one.
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(2) {
        store.inspect("job").await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(heartbeats.load(Ordering::Relaxed) <= before + 1, "{before}, then {heartbeats:?}");
}

/// A checkout that is abandoned uses up a turn of the pool, which then leaves a free connection idle.
#[tokio::test]
async fn a_burst_on_a_small_pool_abandons_no_checkout() {
    let server = Server::start(MongoDb::standalone(&[])).unwrap();

    for size in [1, 2] {
        let pending = watch::Sender::new(0);
        let counted = pending.clone();
        let url = format!("{}&maxPoolSize={size}", server.url());
        let mut settings = ClientOptions::parse(url).await.unwrap();
        settings.cmap_event_handler = Some(EventHandler::callback(move |event| match event {
            CmapEvent::ConnectionCheckoutStarted(_) => counted.send_modify(|count| *count += 1),
            CmapEvent::ConnectionCheckedOut(_) => counted.send_modify(|count| *count -= 1),
            _ => {}
        }));
        let locker = Locker::new(MongoDbOptions::new().open(settings));

        let call = |n: u32| locker.lock(format!("{size}:{n}")).read(n < 4).wait(TTL).run(async |_| ());
        try_join_all((0..8).map(call)).await.unwrap();

        let is_settled = timeout(TTL / 3, pending.subscribe().wait_for(|count| *count == 0)).await.is_ok();
        assert!(is_settled, "{} checkouts never got a connection", *pending.borrow());
    }
}

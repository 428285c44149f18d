//! The tests' MongoDB servers, and how to ask them.

use lockattr::store::{MongoDbOptions, MongoDbStore};
use mongodb::bson::{Document, doc};
use mongodb::{Client, Collection, Database};
use tokio::sync::OnceCell;

use crate::servers::{self, Program, mongodb::MongoDb};

/// The URL of another server, for tests that need none of their own. They may fill a database on it.
const GIVEN: &str = "LOCKATTR_TEST_MONGODB_URL";

/// A running server for one test alone.
pub(crate) struct Server(pub(crate) servers::Server);

impl Server {
    pub(crate) fn start() -> Self {
        Self(servers::Server::start(MongoDb::default()).unwrap())
    }

    pub(crate) fn url(&self) -> String {
        self.0.url()
    }

    pub(crate) async fn store(&self) -> MongoDbStore {
        MongoDbStore::connect(&self.url()).await.unwrap()
    }
}

/// The URL of a server that tests share.
pub(crate) fn shared() -> String {
    if let Ok(url) = std::env::var(GIVEN) {
        return url;
    }
    let program = || -> Box<dyn Program> { Box::new(MongoDb::with_users()) };
    let place = servers::Server::shared("mongodb", program).unwrap();
    MongoDb::with_users().url(place.address())
}

/// The database that a store uses with this URL.
pub(crate) async fn database(url: &str) -> Database {
    let client = Client::with_uri_str(url).await.unwrap();
    client.default_database().unwrap_or_else(|| client.database("lockattr"))
}

/// A collection for one test alone, on the server that tests share: as a store, and as the driver sees it.
pub(crate) async fn collection(name: &str) -> (MongoDbStore, Collection<Document>) {
    let records = database(&shared()).await.collection(name);
    // On a server that was given it may be left from an earlier run.
    records.drop().await.unwrap();
    (MongoDbOptions::new().collection(name).connect(&shared()).await.unwrap(), records)
}

/// A storage of the conformance suite: a collection on a server that all storages share. Its store has every feature
/// on, and on a server of ours its user has only the rights that the guide names.
pub(crate) async fn storage(name: String) -> MongoDbStore {
    static USER: OnceCell<()> = OnceCell::const_new();
    let url = shared();
    if std::env::var_os(GIVEN).is_none() {
        USER.get_or_init(async || {
            let _creating = servers::shared::lock("mongodb-user").unwrap();
            let admin = Client::with_uri_str(&url).await.unwrap().database("admin");
            let rights = ["find", "insert", "update", "remove", "changeStream", "createIndex"];
            let any = doc! {"resource": {"db": "lockattr", "collection": ""}, "actions": rights.to_vec()};
            let role = doc! {"createRole": "locks", "privileges": [any], "roles": []};
            let user = doc! {"createUser": "locks", "pwd": "hunter2", "roles": ["locks"]};
            for command in [role, user] {
                // Another process of this run may have done it.
                admin.run_command(command).await.ok();
            }
        })
        .await;
    }
    let url = url.replacen("root:", "locks:", 1);
    MongoDbOptions::new().collection(name).notify(true).connect(&url).await.unwrap()
}

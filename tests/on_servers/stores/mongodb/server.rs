//! MongoDB servers for tests.

use lockattr::store::{MongoDbOptions, MongoDbStore};
use mongodb::bson::{Document, doc};
use mongodb::{Client, Collection, Database};
use tokio::sync::OnceCell;

use crate::servers::{self, Program, mongodb::MongoDb};
use crate::stores::settings;

/// Gives the URL of an external server, to replace the shared one. Tests may fill a database on it.
const URL_ENV: &str = "LOCKATTR_TEST_MONGODB_URL";

/// A dedicated server for one test.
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
pub(crate) fn shared_url() -> String {
    if let Ok(url) = std::env::var(URL_ENV) {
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

/// A dedicated collection on the shared server, as a store and as the driver's handle.
pub(crate) async fn collection(name: &str) -> (MongoDbStore, Collection<Document>) {
    let records = database(&shared_url()).await.collection(name);
    // An external server may still have it from an earlier run.
    records.drop().await.unwrap();
    (MongoDbOptions::new().collection(name).connect(&shared_url()).await.unwrap(), records)
}

/// Opens a store for the conformance suite, with all features on, in its own collection on the shared server. Unless
/// that server is external, the user has only the privileges that the guide lists.
pub(crate) async fn storage(name: String) -> MongoDbStore {
    static USER: OnceCell<()> = OnceCell::const_new();
    let url = shared_url();
    if std::env::var_os(URL_ENV).is_none() {
        USER.get_or_init(async || {
            let _creating = servers::shared::lock("mongodb-user").unwrap();
            let admin = Client::with_uri_str(&url).await.unwrap().database("admin");
            let privileges = ["find", "insert", "update", "remove", "changeStream", "createIndex"];
            let any = doc! {"resource": {"db": "lockattr", "collection": ""}, "actions": privileges.to_vec()};
            let role = doc! {"createRole": "locks", "privileges": [any], "roles": []};
            let user = doc! {"createUser": "locks", "pwd": "hunter2", "roles": ["locks"]};
            for command in [role, user] {
                // Another test process may have created them already.
                admin.run_command(command).await.ok();
            }
            if let Some(profile) = settings::selected(settings::MONGODB) {
                settings::set_default_concerns(&url, profile).await;
            }
        })
        .await;
    }
    let url = url.replacen("root:", "locks:", 1);
    MongoDbOptions::new().collection(name).notify(true).connect(&url).await.unwrap()
}

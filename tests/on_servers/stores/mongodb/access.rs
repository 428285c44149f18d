//! The store works with every suitable MongoDB server, user and collection, and explains why it rejects the others.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::lease::{Holder, RecordState};
use lockattr::store::custom::{Acquired, ListRequest, Released, Renewed, Store};
use lockattr::store::{Credentials, Level, MongoDbOptions, MongoDbStore};
use lockattr_runtime::store::StoreExt as _;
use mongodb::bson::{Document, doc};
use mongodb::event::EventHandler;
use mongodb::event::command::CommandEvent;
use mongodb::options::{ClientOptions, IndexOptions};
use mongodb::{Client, Database, IndexModel};

use super::server::{Server, collection, database, shared_url};
use crate::servers::{self, mongodb::MongoDb};
use crate::stores::common::{self, TTL, call_every_method, error_cause, lease};

/// How long the driver looks for a server by default. A failure to connect must be reported sooner.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(30);

async fn permanent_error(url: &str) -> String {
    common::permanent_error(MongoDbStore::connect(url).await)
}

async fn retryable_error(url: &str) -> String {
    common::retryable_error(MongoDbStore::connect(url).await)
}

async fn run_command(database: &Database, command: Document) -> Document {
    database.run_command(command).await.unwrap()
}

/// A server with a second user, `ann`, whose password is also `hunter2`, and whose role `locks` has these privileges on
/// the collection.
async fn server_with_users(privileges: &[&str]) -> servers::Server {
    let server = servers::Server::start(MongoDb::with_users()).unwrap();
    let app = database(&server.url()).await;
    let privilege =
        doc! {"resource": {"db": "lockattr", "collection": "lockattr_lock"}, "actions": privileges.to_vec()};
    run_command(&app, doc! {"createRole": "locks", "privileges": [privilege], "roles": []}).await;
    run_command(&app, doc! {"createUser": "ann", "pwd": "hunter2", "roles": ["locks"]}).await;
    server
}

fn url_as(server: &servers::Server, user: &str, password: &str, source: &str) -> String {
    format!(
        "mongodb://{user}:{password}@{}/lockattr?directConnection=true&authSource={source}",
        server.endpoint.address()
    )
}

#[tokio::test]
async fn minimal_privileges_suffice_and_a_missing_one_is_named() {
    let privileges = ["find", "insert", "update", "remove"];
    let server = server_with_users(&privileges).await;
    let url = url_as(&server, "ann", "hunter2", "lockattr");
    let store = MongoDbStore::connect(&url).await.unwrap();
    call_every_method(&store).await.unwrap_or_else(|error| panic!("{}", error_cause(&error)));
    let audit = store.audit().await.unwrap();
    assert!(audit.findings.iter().any(|finding| finding.text.contains("listIndexes")), "{audit:?}");

    let app = database(&server.url()).await;
    for missing in privileges {
        let privilege =
            doc! {"resource": {"db": "lockattr", "collection": "lockattr_lock"}, "actions": [missing]};
        run_command(&app, doc! {"revokePrivilegesFromRole": "locks", "privileges": [privilege.clone()]})
            .await;
        let message = common::missing_privilege_error(MongoDbStore::connect(&url).await, missing).await;
        assert!(message.contains("`find`, `insert`, `update` and `remove`"), "{missing}: {message}");
        run_command(&app, doc! {"grantPrivilegesToRole": "locks", "privileges": [privilege]}).await;
        app.collection::<Document>("lockattr_lock").delete_many(doc! {}).await.unwrap();
    }
}

/// Vault, for example, drops a user whose credentials have expired. The server then logs out its open connections.
#[tokio::test]
async fn the_store_recovers_when_its_user_is_replaced_or_recreated() {
    let server = server_with_users(&["find", "insert", "update", "remove"]).await;
    let app = database(&server.url()).await;
    let create = async |user: &str| {
        run_command(&app, doc! {"createUser": user, "pwd": "hunter2", "roles": ["locks"]}).await;
    };

    let current = Arc::new(Mutex::new("ann"));
    let provided = Arc::clone(&current);
    let options = MongoDbOptions::new().credentials(move || {
        let login = Credentials::new(*provided.lock().unwrap(), "hunter2");
        async { Ok::<_, String>(login) }
    });

    let url = url_as(&server, "ann", "hunter2", "lockattr");
    let (with_provider, with_url) =
        (options.connect(&url).await.unwrap(), MongoDbStore::connect(&url).await.unwrap());
    for (store, key) in [(&with_provider, "asks"), (&with_url, "knows")] {
        common::must_acquire(store, &lease(key)).await;
    }

    create("bob").await;
    *current.lock().unwrap() = "bob";
    run_command(&app, doc! {"dropUser": "ann"}).await;
    let response = common::eventually(async || with_provider.acquire_one(&lease("bob")).await).await;
    assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");

    let error = with_url.acquire_one(&lease("ann")).await.unwrap_err();
    assert!(!error.is_unknown() && !error.is_lasting() && error_cause(&error).contains("user"), "{error:?}");

    create("ann").await;
    let response = common::eventually(async || with_url.acquire_one(&lease("ann")).await).await;
    assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");
}

#[tokio::test]
async fn waiters_poll_without_the_change_stream_privilege() {
    let server = server_with_users(&["find", "insert", "update", "remove"]).await;
    let url = format!("{}&lockattr_notify=true", url_as(&server, "ann", "hunter2", "lockattr"));
    let holder = Locker::new(MongoDbStore::connect(&url).await.unwrap());
    common::assert_waiter_polls(&holder, MongoDbStore::connect(&url).await.unwrap()).await;
}

#[tokio::test]
async fn a_wrong_password_is_reported_and_never_shown() {
    let server = server_with_users(&["find", "insert", "update", "remove"]).await;
    for url in [
        url_as(&server, "ann", "hunter22", "lockattr"),
        url_as(&server, "bob", "hunter2", "lockattr"),
        url_as(&server, "ann", "hunter2", "admin"),
    ] {
        let started = Instant::now();
        let text = permanent_error(&url).await;
        assert!(text.contains("user name and password") && text.contains("authSource"), "{text}");
        assert!(started.elapsed() < DRIVER_TIMEOUT, "{:?}", started.elapsed());
    }
    let text =
        permanent_error(&format!("mongodb://{}/?directConnection=true", server.endpoint.address())).await;
    assert!(text.contains("no user"), "{text}");
    let url = url_as(&server, "ann", "hunter2", "lockattr");
    let store = MongoDbStore::connect(&url).await.unwrap();
    let shown = format!("{store:?} {:?}", Locker::new(store.clone()));
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[tokio::test]
async fn a_rotated_password_is_fetched_from_the_provider() {
    let server = server_with_users(&["find", "insert", "update", "remove"]).await;
    let current = Arc::new(Mutex::new(Ok("hunter2")));
    let provided = Arc::clone(&current);
    let options = MongoDbOptions::new().credentials(move || {
        let current = provided.lock().unwrap().map(|password| Credentials::new("ann", password));
        async move { current }
    });
    // No connection is used twice, so that each request logs in.
    let url = format!(
        "mongodb://{}/lockattr?directConnection=true&authSource=lockattr&maxIdleTimeMS=1",
        server.endpoint.address()
    );
    let store = options.connect(&url).await.unwrap();
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();

    let app = database(&url_as(&server, "root", "hunter2", "admin")).await;
    run_command(&app, doc! {"updateUser": "ann", "pwd": "hunter3"}).await;
    let text = error_cause(&store.renew(&job).await.unwrap_err());
    assert!(text.contains("user name and password") && !text.contains("hunter"), "{text}");
    *current.lock().unwrap() = Err("the vault is sealed");
    // The store keeps its first client for a second.
    let started = Instant::now();
    while !error_cause(&store.renew(&job).await.unwrap_err()).contains("the vault is sealed") {
        assert!(started.elapsed() < TTL, "nobody is asked");
    }
    *current.lock().unwrap() = Ok("hunter3");
    assert!(matches!(store.renew(&job).await, Ok(Renewed::Renewed { .. })));
    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
}

#[tokio::test]
async fn a_missing_server_is_reported_within_seconds() {
    let started = Instant::now();
    let text = retryable_error("mongodb://ann:hunter2@127.0.0.1:1/app").await;
    assert!(text.contains("refused") && text.contains("127.0.0.1:1"), "{text}");
    let text = retryable_error("mongodb://ann:hunter2@no-such-host.invalid/app").await;
    assert!(text.contains("resolved"), "{text}");
    assert!(started.elapsed() < DRIVER_TIMEOUT, "{:?}", started.elapsed());
}

/// Starts a server that replies to every request with `respond(request)`.
fn fake_server(respond: impl Fn(&[u8]) -> Vec<u8> + Send + Sync + Clone + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, respond) = (stream.unwrap(), respond.clone());
            std::thread::spawn(move || {
                let mut request = [0; 16 * 1024];
                while let Ok(read @ 1..) = stream.read(&mut request) {
                    if stream.write_all(&respond(&request[..read])).is_err() {
                        break;
                    }
                }
            });
        }
    });
    address
}

/// Starts a fake MongoDB server that replies to the handshake with `hello`, and rejects everything else.
fn fake_mongodb(hello: Document) -> SocketAddr {
    let rejection =
        doc! {"ok": 0.0, "code": 10107, "codeName": "NotWritablePrimary", "errmsg": "not primary"};
    fake_mongodb_with(hello, rejection)
}

fn fake_mongodb_with(hello: Document, rejection: Document) -> SocketAddr {
    fake_server(move |request| {
        let int = |at: usize| i32::from_le_bytes(request[at..at + 4].try_into().unwrap());
        let (id, operation) = (int(4), int(12));
        let mentions = |name: &[u8]| request.windows(name.len()).any(|window| window == name);

        let response = if operation == 2004
            || mentions(b"hello\0")
            || mentions(b"isMaster\0")
            || mentions(b"ismaster\0")
        {
            hello.clone()
        } else {
            rejection.clone()
        };
        let document = mongodb::bson::serialize_to_vec(&response).unwrap();

        // A legacy request gets a legacy reply, with flags, cursor, start and count before the document.
        let (code, head) = if operation == 2004 {
            (1, [8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0].to_vec())
        } else {
            (2013, [0; 5].to_vec())
        };

        let length = i32::try_from(16 + head.len() + document.len()).unwrap();
        let mut reply: Vec<u8> = [length, 1, id, code].iter().flat_map(|int| int.to_le_bytes()).collect();
        reply.extend(head);
        reply.extend(document);
        reply
    })
}

#[tokio::test]
async fn a_secondary_an_old_server_and_another_service_get_distinct_errors() {
    let secondary = doc! {
        "ok": 1.0, "helloOk": true, "isWritablePrimary": false, "secondary": true, "setName": "rs0",
        "minWireVersion": 0, "maxWireVersion": 25, "maxBsonObjectSize": 16_777_216,
        "maxMessageSizeBytes": 48_000_000, "maxWriteBatchSize": 100_000, "logicalSessionTimeoutMinutes": 30,
    };
    let mut member_hello = secondary.clone();
    let address = fake_mongodb(secondary);
    let text = retryable_error(&format!("mongodb://{address}/?directConnection=true")).await;
    assert!(text.contains("not the primary") && text.contains("directConnection"), "{text}");

    member_hello.insert("hosts", vec![address.to_string()]);
    member_hello.insert("me", address.to_string());
    let listener = fake_mongodb(member_hello.clone());
    member_hello.insert("hosts", vec![listener.to_string()]);
    member_hello.insert("me", listener.to_string());
    let listener = fake_mongodb(member_hello.clone());
    let text = retryable_error(&format!("mongodb://{listener}/?replicaSet=rs0")).await;
    assert!(text.contains("no primary") || text.contains("writable"), "{text}");

    // Behind a mapped port, a primary advertises an address that the client cannot reach.
    let inner = format!("127.0.0.1:{}", servers::free_port().unwrap());
    member_hello
        .extend(doc! {"isWritablePrimary": true, "secondary": false, "hosts": [&inner], "me": &inner});
    let text = retryable_error(&format!("mongodb://{}", fake_mongodb(member_hello))).await;
    assert!(text.contains(&inner) && text.contains("`directConnection=true`"), "{text}");

    let old = fake_mongodb(doc! {
        "ok": 1.0, "isWritablePrimary": true, "ismaster": true, "minWireVersion": 0, "maxWireVersion": 6,
        "maxBsonObjectSize": 16_777_216, "maxMessageSizeBytes": 48_000_000, "maxWriteBatchSize": 100_000,
    });
    let text = permanent_error(&format!("mongodb://{old}/?directConnection=true")).await;
    assert!(text.contains("too old"), "{text}");

    let server = Server::start();
    let text = permanent_error(&server.url().replace("directConnection=true", "replicaSet=rs9")).await;
    assert!(text.contains("`replicaSet=`"), "{text}");

    let web = fake_server(|_| b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n".to_vec());
    let started = Instant::now();
    let text = permanent_error(&format!("mongodb://ann:hunter2@{web}/")).await;
    assert!(text.contains("not in MongoDB's protocol"), "{text}");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let text = retryable_error(&format!("mongodb://ann:hunter2@{}/", silent.local_addr().unwrap())).await;
    assert!(text.contains("no MongoDB server is available"), "{text}");
    assert!(started.elapsed() < DRIVER_TIMEOUT, "{:?}", started.elapsed());
}

/// Atlas answers an unlisted address with the TLS alert `internal_error`.
#[tokio::test]
async fn a_rejected_handshake_points_to_the_ip_access_list() {
    let atlas = fake_server(|_| vec![21, 3, 3, 0, 2, 2, 80]);
    let text = retryable_error(&format!("mongodb://{atlas}/?tls=true&replicaSet=rs0")).await;
    assert!(text.contains("IP access list") && !text.contains("directConnection"), "{text}");
}

/// The rejection is that of MongoDB 6.0 with `--nojournal`. Later versions always have a journal.
#[tokio::test]
async fn a_server_without_a_journal_is_named() {
    let hello = doc! {
        "ok": 1.0, "isWritablePrimary": true, "ismaster": true, "minWireVersion": 0, "maxWireVersion": 17,
        "maxBsonObjectSize": 16_777_216, "maxMessageSizeBytes": 48_000_000, "maxWriteBatchSize": 100_000,
    };
    let message = "cannot use 'j' option when a host does not have journaling enabled";
    let server =
        fake_mongodb_with(hello, doc! {"ok": 0.0, "code": 2, "codeName": "BadValue", "errmsg": message});

    let text = permanent_error(&format!("mongodb://{server}/?directConnection=true")).await;
    assert!(text.contains("`--nojournal`"), "{text}");
}

#[tokio::test]
async fn a_mistake_in_the_database_is_named() {
    let server = server_with_users(&["find", "insert", "update", "remove"]).await;

    for (user, source, database, words) in [
        ("root", "admin", "/clinic.locks?", "has no dot"),
        ("ann", "lockattr", "/admin?", "name the user's database"),
    ] {
        let url = url_as(&server, user, "hunter2", source).replace("/lockattr?", database);
        let text = permanent_error(&url).await;
        assert!(text.contains(words), "{text}");
    }
}

#[tokio::test]
async fn foreign_documents_are_left_unchanged() {
    let (store, records) = collection("others").await;
    let other = doc! {"_id": "job", "owner": "ann", "token": 7_i64};
    records.insert_one(&other).await.unwrap();
    for error in [
        store.acquire_one(&lease("job")).await.map(drop).unwrap_err(),
        store.renew(&lease("job")).await.map(drop).unwrap_err(),
        store.release_one(&lease("job"), None).await.map(drop).unwrap_err(),
        store.inspect("job").await.map(drop).unwrap_err(),
    ] {
        let text = error_cause(&error);
        assert!(!error.is_unknown() && text.contains("not a lock") && text.contains("delete it"), "{text}");
    }
    assert!(store.list(ListRequest::new("", None, 10)).await.unwrap().is_empty());
    assert_eq!(store.collect(Duration::ZERO, 10).await.unwrap(), 0);
    assert_eq!(records.find_one(doc! {"_id": "job"}).await.unwrap(), Some(other));
    // The store works as usual beside that document.
    call_every_method(&store).await.unwrap_or_else(|error| panic!("{}", error_cause(&error)));
}

#[tokio::test]
async fn collections_that_cannot_keep_locks_are_reported() {
    let database = database(&shared_url()).await;
    for name in ["view", "series", "rules", "folded", "unique"] {
        database.collection::<Document>(name).drop().await.unwrap();
    }

    run_command(&database, doc! {"create": "view", "viewOn": "any", "pipeline": []}).await;
    run_command(&database, doc! {"create": "series", "timeseries": {"timeField": "at"}}).await;
    run_command(&database, doc! {"create": "rules", "validator": {"$jsonSchema": {"required": ["name"]}}})
        .await;
    run_command(&database, doc! {"create": "folded", "collation": {"locale": "en", "strength": 2}}).await;
    let unique = IndexOptions::builder().unique(true).build();
    let index = IndexModel::builder().keys(doc! {"name": 1}).options(unique).build();
    database.collection::<Document>("unique").create_index(index).await.unwrap();

    for (name, word) in [
        ("view", "is a view"),
        ("series", "time series"),
        ("rules", "validator"),
        ("folded", "collation"),
        ("unique", "unique index"),
    ] {
        let options = MongoDbOptions::new().collection(name);
        let text = match options.connect(&shared_url()).await {
            Err(error) => error.to_string(),
            Ok(store) => {
                let error = match store.acquire_one(&lease("Job")).await {
                    Ok(_) => store.acquire_one(&lease("job")).await.expect_err(name),
                    Err(error) => error,
                };
                assert!(!error.is_unknown(), "{error:?}");
                error_cause(&error)
            }
        };
        assert!(text.contains(word), "{name}: {text}");
    }
}

#[tokio::test]
async fn keys_that_a_collation_confuses_are_rejected() {
    let database = database(&shared_url()).await;
    database.collection::<Document>("accents").drop().await.unwrap();
    run_command(&database, doc! {"create": "accents", "collation": {"locale": "en", "strength": 1}}).await;
    let store = MongoDbOptions::new().collection("accents").connect(&shared_url()).await.unwrap();
    let job = lease("Job");
    common::must_acquire(&store, &job).await;
    store.release_one(&job, None).await.unwrap();
    // The last key has an extra character, which the collation ignores.
    for key in ["job", "Jób", "Job\u{200b}"] {
        let error = store.acquire_one(&lease(key)).await.expect_err(key);
        assert!(!error.is_unknown() && error_cause(&error).contains("collation"), "{key}: {error:?}");
        assert_eq!(store.inspect("Job").await.unwrap().unwrap().state, RecordState::Free, "{key}");
    }
}

#[tokio::test]
async fn the_audit_reports_ttl_indexes_and_capped_collections() {
    let server = Server::start();
    let (store, database) = (server.store().await, database(&server.url()).await);
    let audit = store.audit().await.unwrap();
    assert_eq!((audit.level, audit.findings.len()), (Level::P2, 1), "{audit:?}");
    let expiring = IndexOptions::builder().expire_after(Duration::from_secs(3600)).build();
    let index = IndexModel::builder().keys(doc! {"expires_at": 1}).options(expiring).build();
    database.collection::<Document>("lockattr_lock").create_index(index).await.unwrap();
    let audit = store.audit().await.unwrap();
    assert!(audit.findings.iter().any(|found| found.text.contains("TTL index on `expires_at`")), "{audit:?}");
    run_command(&database, doc! {"create": "ring", "capped": true, "size": 65_536}).await;
    let ring = MongoDbOptions::new().collection("ring").connect(&server.url()).await.unwrap();
    let audit = ring.audit().await.unwrap();
    assert!(audit.findings.iter().any(|found| found.text.contains("capped")), "{audit:?}");
}

#[tokio::test]
async fn a_server_outside_a_replica_set_is_used_and_reported() {
    let server = servers::Server::start(MongoDb::standalone(&[])).unwrap();
    let store = MongoDbStore::connect(&server.url()).await.unwrap();
    call_every_method(&store).await.unwrap_or_else(|error| panic!("{}", error_cause(&error)));
    let audit = store.audit().await.unwrap();
    assert!(audit.findings.iter().any(|found| found.text.contains("standalone")), "{audit:?}");
}

#[tokio::test]
async fn the_store_can_use_the_applications_settings() {
    let server = Server::start();
    let settings = ClientOptions::parse(server.url().replace("/?", "/app?")).await.unwrap();
    let client = Client::with_options(settings.clone()).unwrap();
    let store = MongoDbOptions::new().collection("locks").open(settings);
    call_every_method(&store).await.unwrap_or_else(|error| panic!("{}", error_cause(&error)));
    store.acquire_one(&lease("job")).await.unwrap();
    let found = client.database("app").collection::<Document>("locks").find_one(doc! {"_id": "job"}).await;
    assert!(found.unwrap().is_some());
    assert!(format!("{store:?}").contains("app.locks"), "{store:?}");
}

/// Otherwise a failover could lose a grant. The URL cannot weaken this.
#[tokio::test]
async fn every_write_uses_a_journaled_majority_write_concern() {
    let server = Server::start();
    let mut settings = ClientOptions::parse(format!("{}&w=1&journal=false", server.url())).await.unwrap();
    let sent = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&sent);
    settings.command_event_handler = Some(EventHandler::callback(move |event| {
        if let CommandEvent::Started(event) = event {
            seen.lock().unwrap().push(event.command);
        }
    }));
    call_every_method(&MongoDbOptions::new().open(settings))
        .await
        .unwrap_or_else(|error| panic!("{}", error_cause(&error)));
    let sent = sent.lock().unwrap();
    let changes: Vec<_> = sent
        .iter()
        .filter(|command| command.get("findAndModify").or(command.get("delete")).is_some())
        .collect();
    assert!(changes.len() > 5, "{sent:?}");
    for change in changes {
        let concern = change.get_document("writeConcern").unwrap();
        let (acknowledged, journaled) = (concern.get_str("w").unwrap(), concern.get_bool("j").unwrap());
        assert!(acknowledged == "majority" && journaled, "{change}");
    }
}

#[tokio::test]
async fn strings_with_dollar_signs_are_stored_literally() {
    let (store, records) = collection("dollars").await;
    let holder = Holder::new("$owner".to_owned(), 7, "$$ROOT".to_owned());
    let mut job = lease("$token");
    job.holder = Arc::new(holder);
    store.acquire_one(&job).await.unwrap();
    let found = records.find_one(doc! {"_id": "$token"}).await.unwrap().unwrap();
    let holder = found.get_document("holder").unwrap();
    assert_eq!((holder.get_str("host").unwrap(), holder.get_str("label").unwrap()), ("$owner", "$$ROOT"));
    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
}

#[tokio::test]
async fn a_failed_acquisition_does_not_change_the_record() {
    let (store, records) = collection("waiters").await;
    store.acquire_one(&lease("job")).await.unwrap();
    let before = records.find_one(doc! {"_id": "job"}).await.unwrap();
    for _ in 0..10 {
        assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));
    }
    assert_eq!(records.find_one(doc! {"_id": "job"}).await.unwrap(), before);
}

#[tokio::test]
async fn collect_uses_an_index() {
    let (store, records) = collection("old").await;
    let uses = async || {
        let mut indexes = records.aggregate([doc! {"$indexStats": {}}]).await.unwrap();
        let mut uses = 0;
        while indexes.advance().await.unwrap() {
            let index = indexes.deserialize_current().unwrap();
            if index.get_document("key").unwrap().contains_key("changed_at") {
                uses = index.get_document("accesses").unwrap().get_i64("ops").unwrap();
            }
        }
        uses
    };
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    store.release_one(&job, None).await.unwrap();
    assert_eq!(store.collect(TTL, 10).await.unwrap(), 0);
    assert_eq!(uses().await, 1);
}

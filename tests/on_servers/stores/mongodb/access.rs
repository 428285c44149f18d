//! The store works with every suitable MongoDB server and user, and explains why it rejects the others.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::store::custom::Store as _;
use lockattr::store::custom::{Acquired, Released, Renewed};
use lockattr::store::{Credentials, MongoDbOptions, MongoDbStore};
use lockattr_runtime::store::StoreExt as _;
use mongodb::bson::{Document, doc};
use mongodb::options::ClientOptions;
use mongodb::{Client, Database};

use super::server::{Server, database};
use crate::servers;
use crate::servers::mongodb::MongoDb;
use crate::stores::common::{self, TTL, call_every_method, error_cause, lease};

/// How long the driver looks for a server by default. A failure to connect must be reported sooner.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn permanent_error(url: &str) -> String {
    common::permanent_error(MongoDbStore::connect(url).await)
}

async fn retryable_error(url: &str) -> String {
    common::retryable_error(MongoDbStore::connect(url).await)
}

pub(super) async fn run_command(database: &Database, command: Document) -> Document {
    database.run_command(command).await.unwrap()
}

/// A server with a second user, `ann`, whose password is also `hunter2`, and whose role `locks` has these privileges on
/// the collection.
pub(super) async fn server_with_users(privileges: &[&str]) -> servers::Server {
    let server = servers::Server::start(MongoDb::with_users()).unwrap();
    let app = database(&server.url()).await;
    let privilege =
        doc! {"resource": {"db": "lockattr", "collection": "lockattr_lock"}, "actions": privileges.to_vec()};
    run_command(&app, doc! {"createRole": "locks", "privileges": [privilege], "roles": []}).await;
    run_command(&app, doc! {"createUser": "ann", "pwd": "hunter2", "roles": ["locks"]}).await;
    server
}

pub(super) fn url_as(server: &servers::Server, user: &str, password: &str, source: &str) -> String {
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

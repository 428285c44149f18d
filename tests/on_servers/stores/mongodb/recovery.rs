//! When the store replaces its client, and what the new one inherits.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::store::custom::Store as _;
use lockattr::store::{Credentials, MongoDbOptions, MongoDbStore};
use mongodb::Client;
use mongodb::bson::{Document, doc};
use mongodb::event::EventHandler;
use mongodb::event::command::CommandEvent;
use mongodb::event::sdam::SdamEvent;
use mongodb::options::ClientOptions;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::servers::mongodb::{MongoDb, REPLICA_SET};
use crate::servers::{Server, proxy};
use crate::stores::balancer::LoadBalancer;
use crate::stores::common::{fill_pool, lease, must_acquire};

/// Longer than any silence that the store tolerates, and shorter than the server's limit for a request.
const SLOW_RESPONSE_DELAY: Duration = Duration::from_millis(4500);

async fn run_admin_command(server: &Server, command: Document) {
    Client::with_uri_str(server.url()).await.unwrap().database("admin").run_command(command).await.unwrap();
}

/// An address that only the URL knows. Setting the flag makes it unreachable.
async fn start_seed_proxy(server: &Server) -> (SocketAddr, Arc<AtomicBool>) {
    let is_gone = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_gone);
    let forward = |mut client: TcpStream, mut server: TcpStream| async move {
        if !is_gone.load(Ordering::SeqCst) {
            copy_bidirectional(&mut client, &mut server).await.ok();
        }
    };
    (proxy::start(server.endpoint.address(), forward).await.unwrap(), flag)
}

#[tokio::test]
async fn discovered_members_are_kept_after_a_server_pause() {
    let server = Server::start(MongoDb::default()).unwrap();
    let (seed, is_gone) = start_seed_proxy(&server).await;
    let store = MongoDbStore::connect(&format!("mongodb://{seed}/?replicaSet={REPLICA_SET}")).await.unwrap();
    let job = lease("job");
    must_acquire(&store, &job).await;
    is_gone.store(true, Ordering::SeqCst);

    server.pause().unwrap();
    let resume = async {
        sleep(SLOW_RESPONSE_DELAY).await;
        server.resume().unwrap();
    };
    tokio::join!(store.renew(&job), resume).0.unwrap();
    store.renew(&job).await.unwrap();
}

/// Options whose provider returns the user in the mutex, or fails without one.
fn options_with_provider(user: &'static str) -> (MongoDbOptions, Arc<Mutex<Option<&'static str>>>) {
    let user = Arc::new(Mutex::new(Some(user)));
    let current = Arc::clone(&user);
    let options = MongoDbOptions::new().credentials(move || {
        let user = *current.lock().unwrap();
        async move { user.map(|user| Credentials::new(user, "hunter2")).ok_or("the vault is sealed") }
    });
    (options, user)
}

async fn create_user(server: &Server, user: &str) {
    run_admin_command(server, doc! {"createUser": user, "pwd": "hunter2", "roles": ["root"]}).await;
}

#[tokio::test]
async fn new_credentials_keep_the_discovered_members() {
    let server = Server::start(MongoDb::with_users()).unwrap();
    create_user(&server, "ann").await;
    let (seed, is_gone) = start_seed_proxy(&server).await;
    let (options, user) = options_with_provider("ann");
    let store = options.connect(&format!("mongodb://{seed}/")).await.unwrap();
    let job = lease("job");
    must_acquire(&store, &job).await;
    is_gone.store(true, Ordering::SeqCst);

    *user.lock().unwrap() = Some("root");
    run_admin_command(&server, doc! {"dropUser": "ann"}).await;
    // A client less than a second old is not replaced.
    sleep(Duration::from_secs(1)).await;
    store.renew(&job).await.unwrap();
}

#[tokio::test]
async fn dead_connections_are_replaced_without_the_credentials_provider() {
    let server = Server::start(MongoDb::with_users()).unwrap();
    let balancer = LoadBalancer::start(server.endpoint.address()).await;
    let (options, user) = options_with_provider("root");
    let store = options.connect(&server.url_at(balancer.address)).await.unwrap();
    balancer.assert_renewal_survives_failover(store, async || *user.lock().unwrap() = None).await;
}

#[tokio::test]
async fn dead_connections_are_replaced_after_the_credentials_have_changed() {
    let server = Server::start(MongoDb::with_users()).unwrap();
    create_user(&server, "ann").await;
    let balancer = LoadBalancer::start(server.endpoint.address()).await;
    let (options, user) = options_with_provider("ann");
    let store = options.connect(&server.url_at(balancer.address)).await.unwrap();
    let rotate = async || {
        *user.lock().unwrap() = Some("root");
        run_admin_command(&server, doc! {"dropUser": "ann"}).await;
    };
    balancer.assert_renewal_survives_failover(store, rotate).await;
}

#[tokio::test]
async fn a_stall_is_noticed_on_a_client_that_has_only_resent_a_renewal() {
    let server = Server::start(MongoDb::default()).unwrap();
    let balancer = LoadBalancer::start(server.endpoint.address()).await;
    // The store pings the server whenever it notices a stall.
    let (pings, mut ping_count) = watch::channel(0_u32);
    let mut settings = ClientOptions::parse(server.url_at(balancer.address)).await.unwrap();
    settings.command_event_handler = Some(EventHandler::callback(move |event| {
        if matches!(event, CommandEvent::Started(command) if command.command_name == "ping") {
            pings.send_modify(|count| *count += 1);
        }
    }));
    let (store, job) = (MongoDbOptions::new().open(settings), lease("job"));
    must_acquire(&store, &job).await;
    fill_pool(&store).await;
    balancer.fail_over();
    store.renew(&job).await.unwrap();

    ping_count.mark_unchanged();
    balancer.fail_over();
    tokio::select! {
        biased;
        pinged = ping_count.changed() => pinged.unwrap(),
        response = store.renew(&job) => panic!("the second stall was not noticed: {response:?}"),
    }
}

/// A store whose driver reports to the application's event handlers.
struct ObservedStore {
    server: Server,
    store: MongoDbStore,
    clients_created: Arc<AtomicUsize>,
    /// The server's ID for the connection of the last read.
    last_connection_id: Arc<AtomicI64>,
}

impl ObservedStore {
    async fn start(pool_size: u32) -> Self {
        let server = Server::start(MongoDb::with_faults()).unwrap();
        let (clients, connection) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicI64::new(0)));
        let (opened, last) = (Arc::clone(&clients), Arc::clone(&connection));
        let mut settings = ClientOptions::parse(server.url()).await.unwrap();
        settings.max_pool_size = Some(pool_size);
        settings.sdam_event_handler = Some(EventHandler::callback(move |event| {
            opened.fetch_add(matches!(event, SdamEvent::TopologyOpening(_)).into(), Ordering::SeqCst);
        }));
        settings.command_event_handler = Some(EventHandler::callback(move |event| match event {
            CommandEvent::Started(command) if command.command_name == "aggregate" => {
                last.store(command.connection.server_id.unwrap(), Ordering::SeqCst);
            }
            _ => {}
        }));
        Self {
            server,
            store: MongoDbOptions::new().open(settings),
            clients_created: clients,
            last_connection_id: connection,
        }
    }

    async fn delay_command(&self, command: &str) {
        let millis = i64::try_from(SLOW_RESPONSE_DELAY.as_millis()).unwrap();
        let data = doc! {"failCommands": [command], "blockConnection": true, "blockTimeMS": millis};
        run_admin_command(
            &self.server,
            doc! {"configureFailPoint": "failCommand", "mode": "alwaysOn", "data": data},
        )
        .await;
    }

    async fn current_connection_id(&self) -> i64 {
        self.store.inspect("job").await.unwrap();
        self.last_connection_id.load(Ordering::SeqCst)
    }
}

#[tokio::test]
async fn a_slow_request_does_not_cause_the_client_to_be_replaced() {
    let (observed, job) = (ObservedStore::start(10).await, lease("job"));
    must_acquire(&observed.store, &job).await;
    observed.delay_command("aggregate").await;
    observed.store.inspect("job").await.unwrap();
    observed.store.renew(&job).await.unwrap();
    assert_eq!(observed.clients_created.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_pool_that_is_full_of_slow_writes_is_kept() {
    let (observed, job) = (ObservedStore::start(1).await, lease("job"));
    must_acquire(&observed.store, &job).await;
    let before = observed.current_connection_id().await;
    observed.delay_command("findAndModify").await;
    observed.store.renew(&job).await.unwrap();
    assert_eq!(observed.current_connection_id().await, before);
}

/// The first time, this looks just like a dead connection.
#[tokio::test]
async fn a_pool_that_is_full_of_slow_reads_is_not_replaced_repeatedly() {
    let (observed, job) = (ObservedStore::start(1).await, lease("job"));
    must_acquire(&observed.store, &job).await;
    observed.delay_command("aggregate").await;
    for _ in 0..3 {
        observed.store.inspect("job").await.unwrap();
        observed.store.renew(&job).await.unwrap();
    }
    assert_eq!(observed.clients_created.load(Ordering::SeqCst), 2);
}

//! One connection of a SQL store is slow or dead, and the others work.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use lockattr::Locker;
use lockattr::store::custom::Store;
use lockattr::store::{Credentials, MySqlOptions, PostgresOptions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::common::{TTL, fill_pool, lease, must_acquire};
use crate::servers::mariadb::MariaDb;
use crate::servers::postgres::Postgres;
use crate::servers::{Server, proxy};

/// Longer than the silence after which the pool distrusts its idle connections.
const SLOW_RESPONSE_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Network {
    /// Applies to the next request only.
    delay: Mutex<Option<Duration>>,
    opened: AtomicUsize,
    is_vault_sealed: AtomicBool,
}

impl Network {
    async fn start(server: &Server) -> (Arc<Self>, SocketAddr) {
        let network = Arc::new(Self::default());
        let this = Arc::clone(&network);
        let server = proxy::with_latency(server.endpoint.address(), Duration::from_millis(20)).await.unwrap();
        let forward = |client, server| async move { this.forward(client, server).await };
        (network, proxy::start(server, forward).await.unwrap())
    }

    async fn forward(&self, mut client: TcpStream, mut server: TcpStream) {
        self.opened.fetch_add(1, Ordering::SeqCst);
        let ((mut requests, mut client), (mut responses, mut server)) = (client.split(), server.split());
        let send = async {
            let mut bytes = vec![0; 4096];
            while let Ok(length @ 1..) = requests.read(&mut bytes).await {
                let delay = self.delay.lock().unwrap().take();
                sleep(delay.unwrap_or_default()).await;
                server.write_all(&bytes[..length]).await.unwrap();
            }
        };
        tokio::select! { () = send => {}, _ = tokio::io::copy(&mut responses, &mut client) => {} }
    }

    fn credentials(&self) -> std::future::Ready<Result<Credentials, &'static str>> {
        let is_sealed = self.is_vault_sealed.load(Ordering::SeqCst);
        std::future::ready(if is_sealed { Err("the vault is sealed") } else { Ok(Credentials::password("")) })
    }

    async fn assert_idle_connections_are_kept(&self, store: impl Store + Clone) {
        let job = lease("job");
        must_acquire(&store, &job).await;
        fill_pool(&store).await;
        let opened = self.opened.load(Ordering::SeqCst);

        *self.delay.lock().unwrap() = Some(SLOW_RESPONSE_DELAY);
        store.renew(&job).await.unwrap();
        // The idle connections are pinged in the background.
        sleep(SLOW_RESPONSE_DELAY / 2).await;
        fill_pool(&store).await;
        assert_eq!(self.opened.load(Ordering::SeqCst), opened, "a slow response cost connections");

        self.is_vault_sealed.store(true, Ordering::SeqCst);
        *self.delay.lock().unwrap() = Some(TTL);
        timeout(SLOW_RESPONSE_DELAY, store.renew(&job)).await.unwrap_err();
        store.renew(&job).await.unwrap();
    }
}

#[tokio::test]
async fn idle_connections_survive_a_slow_response_on_postgres() {
    let server = Server::start(Postgres::default().migrating()).unwrap();
    let (network, proxy) = Network::start(&server).await;
    let vault = Arc::clone(&network);
    let options = PostgresOptions::new().credentials(move || vault.credentials());
    network.assert_idle_connections_are_kept(options.connect(&server.url_at(proxy)).await.unwrap()).await;
}

#[tokio::test]
async fn idle_connections_survive_a_slow_response_on_mysql() {
    let server = Server::start(MariaDb::default().migrating()).unwrap();
    let (network, proxy) = Network::start(&server).await;
    let vault = Arc::clone(&network);
    let options = MySqlOptions::new().credentials(move || vault.credentials());
    network.assert_idle_connections_are_kept(options.connect(&server.url_at(proxy)).await.unwrap()).await;
}

/// With a slow network, rate limits on many keys use every connection that the URL allows, and no more.
async fn assert_connections_are_limited(server: Server) {
    for (parameter, expected) in [("", 3..=4), ("&lockattr_connections=16", 9..=16)] {
        let (network, proxy) = Network::start(&server).await;
        let locker = Locker::connect(&(server.url_at(proxy) + parameter)).await.unwrap();
        let call = |tenant| {
            locker.lock(format!("tenant {tenant}")).permits(5).min_hold(TTL).wait(TTL).run(async |_| ())
        };
        assert!(join_all((0..48).map(call)).await.iter().all(Result::is_ok));
        let opened = network.opened.load(Ordering::SeqCst);
        // A machine that stalls for a second makes up to four connections look unresponsive.
        assert!((*expected.start()..=expected.end() + 4).contains(&opened), "{parameter}: {opened}");
    }
    for value in ["3", "33", "many", ""] {
        let error =
            Locker::connect(&format!("{}&lockattr_connections={value}", server.url())).await.unwrap_err();
        assert!(error.to_string().contains("must be 4 to 32"), "{error}");
    }
}

#[tokio::test]
async fn the_number_of_connections_is_configurable_on_postgres() {
    assert!(PostgresOptions::new().connections(32).is_ok() && PostgresOptions::new().connections(3).is_err());
    assert_connections_are_limited(Server::start(Postgres::default().migrating()).unwrap()).await;
}

#[tokio::test]
async fn the_number_of_connections_is_configurable_on_mysql() {
    assert!(MySqlOptions::new().connections(4).is_ok() && MySqlOptions::new().connections(33).is_err());
    assert_connections_are_limited(Server::start(MariaDb::default().migrating()).unwrap()).await;
}

/// The user `ann` may open three connections, and the URL asks for 16.
async fn assert_logins_pause_at_the_limit(server: &Server) {
    let (network, proxy) = Network::start(server).await;
    let url = server.url_at(proxy).replace("//postgres@", "//ann@").replace("//root@", "//ann@");
    let locker = Locker::connect(&(url + "&lockattr_connections=16")).await.unwrap();
    let calls = async |count: usize| {
        let call = |key| locker.lock(format!("{count}:{key}")).once_per(TTL).wait(TTL).run(async |_| ());
        assert!(join_all((0..count).map(call)).await.iter().all(Result::is_ok));
        network.opened.load(Ordering::SeqCst)
    };
    let started = std::time::Instant::now();
    let before = calls(16).await;
    let logins = calls(64).await - before;
    // On a slow machine, each of the 16 requests may wait a whole second and then log in.
    assert!(before > 3 && logins as u64 <= 16 * (started.elapsed().as_secs() + 1), "{logins}");
}

#[tokio::test]
async fn logins_pause_at_the_connection_limit_on_postgres() {
    let server = Server::start(Postgres::default().migrating()).unwrap();
    let setup = "create role ann login connection limit 3; grant all on schema public to ann";
    crate::servers::postgres::execute(server.url().split('?').next().unwrap(), setup).unwrap();
    assert_logins_pause_at_the_limit(&server).await;
}

#[tokio::test]
async fn logins_pause_at_the_connection_limit_on_mysql() {
    let server = Server::start(MariaDb::default().migrating()).unwrap();
    let setup = "create user ann with max_user_connections 3; grant all on app.* to ann";
    let pool = sqlx::MySqlPool::connect(&server.url()).await.unwrap();
    sqlx::raw_sql(setup).execute(&pool).await.unwrap();
    assert_logins_pause_at_the_limit(&server).await;
}

//! Opens connections, and asks the server what it is.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::{AsyncConnectionConfig, Client, ConnectionAddr, PushInfo, RedisError};
use tokio::time::timeout;

use super::Connection;
use super::listen::received;
use crate::store::backend::redis::error;
use crate::store::backend::redis::link::{Link, watch_over};
use crate::store::backend::redis::nodes::Nodes;
use crate::store::backend::redis::server::Server;
use crate::store::backend::redis::slots::{Slots, question};

/// How many requests fit into the queue of a connection. Further senders wait.
const QUEUE: usize = 1024;
/// How long connecting may take, including the handshake.
const CONNECT: Duration = Duration::from_secs(4);
/// How long one node of a cluster may take for that.
const ONE_OF_MANY: Duration = Duration::from_secs(1);
/// How often to look whether the server may evict records now: its settings can change while it runs.
const LOOK: Duration = Duration::from_secs(60);

impl Connection {
    /// Opens the connection that the keeper serves.
    pub(super) async fn shake_hands(self: &Arc<Self>) -> Result<Arc<Link>, String> {
        #[cfg(feature = "redis-tls")]
        provide_cryptography();
        let number = self.number.fetch_add(1, Ordering::Relaxed);
        let weak = Arc::downgrade(self);
        let (link, server) = self.open(number, move |push| received(&weak, number, &push)).await?;
        if self.place.is_any() && !server.is_cluster() {
            return Err("it is no node of a Redis Cluster; write `redis:`".to_owned());
        }
        // A replica knows the nodes of its cluster as well as a primary.
        if !(self.place.is_any() && server.is_replica()) {
            server.refusal().map_or(Ok(()), Err)?;
            self.accept_policy(&server)?;
        }
        self.cluster.store(server.is_cluster(), Ordering::Relaxed);
        let link = Arc::new(link);
        let weak = Arc::downgrade(self);
        tokio::spawn(watch_over(Arc::downgrade(&link), Arc::downgrade(self), move |link| {
            if let Some(connection) = weak.upgrade() {
                connection.lose_and_listen_again(link.number);
            }
        }));
        tokio::spawn(look_again(Arc::downgrade(self), Arc::downgrade(&link)));
        Ok(link)
    }

    /// Opens a connection that the current runtime serves, and that gives `received` what the server sends by itself.
    pub(super) async fn open(
        &self,
        number: u64,
        received: impl Fn(PushInfo) -> Result<(), ()> + Send + Sync + 'static,
    ) -> Result<(Link, Server), String> {
        let config = AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_connection_timeout(None)
            .set_pipeline_buffer_size(QUEUE)
            .set_push_sender(received);
        let login = match &self.options.giver {
            Some(giver) => Some(giver.ask().await?),
            None => None,
        };
        let nodes = self.nodes.as_ref().map(Nodes::addresses).unwrap_or_default();
        let reached = async {
            let mut failure = None;
            let mut clients = self.place.clients(login, nodes).await?;
            // Each attempt has time for a few silent nodes, so the next one begins behind the first of them.
            let first = usize::try_from(number).unwrap_or_default() % clients.len().max(1);
            clients.rotate_left(first);
            for client in &clients {
                let one = self.reach(client, &config, number);
                // Another node may answer sooner.
                let one = if clients.len() == 1 { one.await } else { self.in_time(ONE_OF_MANY, one).await };
                match one {
                    Ok(found) => return Ok(found),
                    Err(why) => failure = failure.or(Some(why)),
                }
            }
            Err(failure.unwrap_or_else(|| "no server is named".to_owned()))
        };
        self.in_time(CONNECT, reached).await
    }

    async fn in_time<T>(
        &self,
        limit: Duration,
        opening: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let tls = match self.place.settings().addr() {
            ConnectionAddr::TcpTls { .. } => "; if it does not speak TLS, use `redis:`",
            _ => "",
        };
        let opened = timeout(limit, opening).await;
        opened.unwrap_or_else(|_| Err(format!("it does not answer within {limit:?}{tls}")))
    }

    async fn reach(
        &self,
        client: &Client,
        config: &AsyncConnectionConfig,
        number: u64,
    ) -> Result<(Link, Server), String> {
        let address = client.get_connection_info().addr();
        let opened = async {
            let connection = client.get_multiplexed_async_connection_with_config(config).await?;
            let mut link = Link::new(connection, number);
            let server = Server::of(&link).await?;
            server.run().clone_into(&mut link.run);
            link.address = address.to_string();
            Ok::<_, RedisError>((link, server))
        };
        let opened = opened.await.map_err(|error| error::of_connecting(&error));
        if self.place.is_any()
            && let Ok((link, _)) = &opened
            && link.ask(&question()).await.is_ok_and(|answer| Slots::read(&answer, "").is_none())
        {
            return Err("it belongs to no Redis Cluster at the moment; give the addresses of nodes that do"
                .to_owned());
        }
        if self.place.sentinels().is_none() {
            return opened;
        }
        // During a fail-over the Sentinels may still name the former primary.
        let opened = opened.and_then(|(link, server)| {
            if server.is_replica() { Err("it is a replica now".to_owned()) } else { Ok((link, server)) }
        });
        opened.map_err(|why| format!("they name {address}: {why}"))
    }
}

/// Keeps up with the server's settings for as long as there are the connection and its store.
async fn look_again(connection: Weak<Connection>, link: Weak<Link>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let Some((connection, link)) = connection.upgrade().zip(link.upgrade()) else { return };
        if let Ok(server) = Server::of(&link).await {
            connection.update_policy(&server);
        }
        if connection.is_deaf() {
            // The user may have got the right by now.
            link.subscribed.store(false, Ordering::Release);
            connection.listen(&link).await;
        }
    }
}

/// rustls panics if more than one provider is built in and the process has chosen none. The application's own
/// choice stays.
#[cfg(feature = "redis-tls")]
#[allow(deprecated, reason = "newer versions of rustls prefer a provider that needs more tools to build")]
fn provide_cryptography() {
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        // This fails if another thread was faster, which is fine.
        rustls::crypto::ring::default_provider().install_default().ok();
    }
}

//! Opens connections, and fetches the server's `INFO`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redis::{AsyncConnectionConfig, Client, ConnectionInfo, ErrorKind, PushInfo, RedisError};
use tokio::time::timeout;

use super::connect_error::ConnectError;
use super::discovery::{ConnectResult, ServerDiscovery};
use super::info::ServerInfo;
use super::link::NodeConnection;
use super::staggered::StaggeredAttempts;
use super::tls;
use crate::store::support::credentials::{Credentials, CredentialsProvider};
use crate::store::support::renewed_files::TlsFiles;

/// How many requests fit into the queue of a connection. Further senders wait.
const PIPELINE_CAPACITY: usize = 1024;
/// How long connecting to one server may take, including the handshake but not the DNS lookup.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long one node of a cluster is tried before the next one is tried too.
const CONNECT_STAGGER_DELAY: Duration = Duration::from_secs(1);

/// Opens connections to the server of one `Node`.
pub(crate) struct Dialer {
    /// Address and database, for error messages.
    pub(crate) display_name: String,
    /// The settings of each connection. `discovery` may replace the address in them.
    pub(crate) settings: ConnectionInfo,
    pub(crate) discovery: Arc<dyn ServerDiscovery>,
    pub(crate) credentials_provider: Option<CredentialsProvider>,
    pub(crate) tls_files: TlsFiles,
    /// The server may be a sharding proxy, or has rejected a multi-key script with `CROSSSLOT`. Redis Enterprise does
    /// that even though its `INFO` reports no cluster.
    pub(crate) is_sharded: Arc<AtomicBool>,
}

impl Dialer {
    /// Connects to the first candidate address that works. Must run on the keeper. `on_push` receives the server's push
    /// messages.
    pub(super) async fn connect(
        &self,
        link_id: u64,
        on_push: Box<dyn Fn(PushInfo) -> Result<(), ()> + Send + Sync>,
    ) -> ConnectResult {
        let config = AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_connection_timeout(None)
            .set_pipeline_buffer_size(PIPELINE_CAPACITY)
            .set_push_sender(on_push);

        let login = match &self.credentials_provider {
            Some(provider) => Some(provider.fetch().await.map_err(ConnectError::transient)?),
            None => None,
        };
        let mut clients = self.clients_for_candidate_addresses(login).await?;

        // Starts with a different address on each reconnection, because the previous connection may have led to a node
        // that is cut off from its cluster.
        let first = usize::try_from(link_id).unwrap_or_default() % clients.len().max(1);
        clients.rotate_left(first);

        let (mut attempts, mut failure) = (StaggeredAttempts::new(CONNECT_STAGGER_DELAY), None);
        for client in &clients {
            let config = &config;
            attempts.push(tls::log_in(&self.tls_files, client, move |client| async move {
                let config = tls::with_resolved_host(&client, config.clone()).await?;
                let opened = timeout(CONNECT_TIMEOUT, self.connect_to(&client, &config, link_id)).await;
                opened.map_err(|_| ConnectError::timeout(CONNECT_TIMEOUT, self.settings.addr()))?
            }));
        }

        while let Some(opened) = attempts.race_next(true).await {
            match opened {
                Ok(found) => return Ok(found),
                Err(why) => failure = Some(why.merge_with_earlier_failure(failure)),
            }
        }

        Err(failure.unwrap_or_else(|| ConnectError::permanent("no server is configured")))
    }

    async fn connect_to(
        &self,
        client: &Client,
        config: &AsyncConnectionConfig,
        link_id: u64,
    ) -> ConnectResult {
        let address = client.get_connection_info().addr();
        let opened = async {
            let connection = tls::connect_with_fallback_tls_hostnames(
                client,
                config,
                &self.discovery.fallback_tls_hostnames(address),
            )
            .await?;
            let mut link = NodeConnection::new(connection, link_id, Arc::clone(&self.is_sharded));
            let server = ServerInfo::fetch(&link).await?;
            self.is_sharded.fetch_or(server.may_be_sharding_proxy(), Ordering::Relaxed);
            link.address = address.to_string();
            link.user = client.get_connection_info().redis_settings().username().map(str::to_owned);
            Ok::<_, RedisError>((link, server))
        };
        let opened = opened.await.map_err(|error| {
            let is_rejected =
                error.kind() == ErrorKind::AuthenticationFailed || error.code() == Some("WRONGPASS");
            let provider = self.credentials_provider.as_ref().filter(|_| is_rejected);
            let error = ConnectError::from_driver_error(address, error);
            ConnectError { reason: CredentialsProvider::explain_rejection(provider, error.reason), ..error }
        });
        self.discovery.validate_new_connection(address, opened).await
    }

    /// Builds a client for each address to try. `login`, if given, replaces the configured username and password.
    async fn clients_for_candidate_addresses(
        &self,
        login: Option<Credentials>,
    ) -> Result<Vec<Client>, ConnectError> {
        let addresses = self.discovery.candidate_addresses(self.settings.addr()).await?;
        let mut settings = self.settings.redis_settings().clone();
        if let Some((user, password)) = login.as_ref().map(Credentials::user_and_password) {
            settings = settings.set_password(password);
            if let Some(user) = user {
                settings = settings.set_username(user);
            }
        }
        let info = self.settings.clone().set_redis_settings(settings);
        let clients = addresses.into_iter().map(|address| Client::open(info.clone().set_addr(address)));
        clients.collect::<Result<_, _>>().map_err(ConnectError::from)
    }
}

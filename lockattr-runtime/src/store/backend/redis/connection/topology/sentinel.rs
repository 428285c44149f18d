//! Finds the primary by querying Sentinels.
//!
//! Invariant: a Sentinel that has missed a failover is outvoted by the others, if a majority responds.
//!
//! The driver's `sentinel` module is not used: it accepts the first candidate that claims to be the primary, as a stale
//! primary does, and it needs one more ACL permission, for `SENTINEL MASTERS`.

use std::fmt;
use std::future::ready;
use std::time::Duration;

use redis::{AsyncConnectionConfig, Client, ConnectionAddr, ErrorKind, RedisError, Value};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::address::{join_for_display, tls_hostnames, with_host_and_port};
use crate::rt::future::BoxFuture;
use crate::store::backend::redis::connection::transport::config::Config;
use crate::store::backend::redis::connection::transport::connect_error::ConnectError;
use crate::store::backend::redis::connection::transport::discovery::{ConnectResult, ServerDiscovery};
use crate::store::backend::redis::connection::transport::{dial, tls};
use crate::store::backend::redis::error;
use crate::store::support::renewed_files::TlsFiles;

/// After the first Sentinel has responded, the others are given twice as long as the first one took, but at least this
/// long.
const MIN_SENTINEL_TIMEOUT: Duration = Duration::from_secs(1);

/// The Sentinels that watch a primary.
pub(crate) struct Sentinels {
    /// The name under which the Sentinels monitor the primary, such as `mymaster`.
    pub(super) primary_name: String,
    clients: Vec<Client>,
    tls_files: TlsFiles,
}

impl Sentinels {
    pub(crate) fn new(name: String, clients: Vec<Client>, config: &Config) -> Self {
        Self { primary_name: name, clients, tls_files: config.tls_files.clone() }
    }

    pub(super) fn sentinel_addresses(&self) -> impl Iterator<Item = &ConnectionAddr> {
        self.clients.iter().map(|client| client.get_connection_info().addr())
    }

    /// Host and port of the primary.
    async fn query_primary_address(&self) -> Result<(String, u16), ConnectError> {
        self.query_primary_with_vote_count().await.map(|(primary, _)| primary)
    }

    /// Whether more than half of all Sentinels report a primary that is not at `address`.
    async fn majority_names_another_primary(&self, address: &str) -> bool {
        let named = self.query_primary_with_vote_count().await;
        named.is_ok_and(|((host, port), count)| {
            count * 2 > self.clients.len() && format!("{host}:{port}") != address
        })
    }

    async fn query_primary_with_vote_count(&self) -> Result<((String, u16), usize), ConnectError> {
        self.poll_sentinels("GET-MASTER-ADDR-BY-NAME", |response| redis::from_redis_value(response).ok())
            .await
    }

    /// How many replicas there are, including those that are currently unreachable.
    pub(crate) async fn query_replica_count(&self) -> Result<u32, String> {
        self.poll_sentinels("REPLICAS", |response| match response {
            Value::Array(replicas) => u32::try_from(replicas.len()).ok(),
            _ => None,
        })
        .await
        .map(|(count, _)| count)
        .map_err(|error| error.reason)
    }

    /// The most common response among the Sentinels, and its count. Returns as soon as a majority agrees.
    async fn poll_sentinels<T: Eq + Send + 'static>(
        &self,
        subcommand: &'static str,
        read: fn(Value) -> Option<T>,
    ) -> Result<(T, usize), ConnectError> {
        let mut queries = JoinSet::new();
        for client in &self.clients {
            let client = client.clone();
            let name = self.primary_name.clone();
            let tls_files = self.tls_files.clone();
            queries.spawn(async move {
                let context = format!("the Sentinel at {}", client.get_connection_info().addr());
                let response =
                    tls::log_in(&tls_files, &client, |client| query_sentinel(client, subcommand, &name));
                let unknown = || ConnectError::permanent(format!("it monitors no primary named `{name}`"));
                response
                    .await
                    .and_then(|response| read(response).ok_or_else(unknown))
                    .map_err(|why| why.context(&context))
            });
        }

        let (mut votes, mut failure) = (Vec::<(T, usize)>::new(), None);
        let started = Instant::now();
        let mut deadline = started + dial::CONNECT_TIMEOUT * 2;
        while let Ok(Some(response)) = timeout_at(deadline, queries.join_next()).await {
            match response.unwrap_or_else(|error| Err(ConnectError::transient(error.to_string()))) {
                Ok(response) => {
                    deadline = deadline.min(started + MIN_SENTINEL_TIMEOUT.max(started.elapsed() * 2));

                    let known = votes.iter().position(|(known, _)| *known == response);
                    let at = known.unwrap_or(votes.len());
                    if known.is_none() {
                        votes.push((response, 0));
                    }
                    votes[at].1 += 1;
                    if votes[at].1 * 2 > self.clients.len() {
                        return Ok(votes.swap_remove(at));
                    }
                }
                Err(why) => failure = Some(why.merge_with_earlier_failure(failure)),
            }
        }

        let winner = votes.into_iter().max_by_key(|(_, count)| *count);
        winner.ok_or_else(|| {
            failure.unwrap_or_else(|| ConnectError {
                is_permanent: self.clients.is_empty(),
                ..ConnectError::transient("no Sentinel responded")
            })
        })
    }
}

impl ServerDiscovery for Sentinels {
    fn candidate_addresses<'a>(
        &'a self,
        configured: &'a ConnectionAddr,
    ) -> BoxFuture<'a, Result<Vec<ConnectionAddr>, ConnectError>> {
        Box::pin(async move {
            let (host, port) = self.query_primary_address().await?;
            Ok(vec![with_host_and_port(configured, host, port)])
        })
    }

    fn fallback_tls_hostnames(&self, _: &ConnectionAddr) -> Vec<String> {
        tls_hostnames(self.sentinel_addresses())
    }

    fn validate_new_connection<'a>(
        &'a self,
        address: &'a ConnectionAddr,
        opened: ConnectResult,
    ) -> BoxFuture<'a, ConnectResult> {
        // During a failover the Sentinels may still name the former primary.
        let opened = opened.and_then(|(connection, server)| {
            if server.is_replica() {
                Err(ConnectError::transient("it is a replica now"))
            } else {
                Ok((connection, server))
            }
        });
        Box::pin(ready(
            opened.map_err(|why| why.context(&format!("the Sentinels report {address} as the primary"))),
        ))
    }

    fn is_failing_server_replaced<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.query_primary_address().await.is_ok_and(|(host, port)| format!("{host}:{port}") != address)
        })
    }

    fn is_sentinel(&self) -> bool {
        true
    }

    fn is_healthy_server_replaced<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(self.majority_names_another_primary(address))
    }
}

async fn query_sentinel(client: Client, subcommand: &str, name: &str) -> Result<Value, ConnectError> {
    let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let config = tls::with_resolved_host(&client, config).await?;
    let query = async {
        let mut connection = tls::connect_with_fallback_tls_hostnames(&client, &config, &[]).await?;
        connection
            .send_packed_command(redis::cmd("SENTINEL").arg(subcommand).arg(name))
            .await?
            .extract_error()
    };

    let address = client.get_connection_info().addr();
    match timeout(dial::CONNECT_TIMEOUT, query).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) if error.is_io_error() => Err(ConnectError::from_driver_error(address, error)),
        Ok(Err(error)) => Err(ConnectError { reason: sentinel_error_message(&error), ..error.into() }),
        Err(_) => Err(ConnectError::timeout(dial::CONNECT_TIMEOUT, address)),
    }
}

fn sentinel_error_message(error: &RedisError) -> String {
    if error.kind() == ErrorKind::AuthenticationFailed || error.code() == Some("NOAUTH") {
        return "authentication failed; set `sentinel_username=` and `sentinel_password=` in the URL"
            .to_owned();
    }
    if error.code() == Some("NOPERM") {
        return "permission denied; grant `+sentinel|get-master-addr-by-name` and `+sentinel|replicas`"
            .to_owned();
    }
    if error.detail().is_some_and(|text| text.contains("unknown command")) {
        return "the server is not a Sentinel; check the port, which is usually 26379".to_owned();
    }
    error::connect_error_message(error)
}

impl fmt::Display for Sentinels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = self.sentinel_addresses();
        write!(f, "`{}`, the primary of the Sentinels {}", self.primary_name, join_for_display(addresses))
    }
}

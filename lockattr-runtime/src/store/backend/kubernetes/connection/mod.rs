//! Raw requests to the API server, because `kube::Api` hides the `Date` header.
//!
//! Invariant: the client lives on the keeper, and a write is repeated only after a 401 or 403, which has no effect.

mod client;
mod credentials;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{Method, header};
use k8s_openapi::jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use k8s_openapi::serde_json::{self, Value};
use kube_client::{Config, client::Body};

use self::client::{Client, ClientCache};
use super::error::{ClusterAndUserDescriptions, server_not_ready_error, status_error};
use crate::error::StoreError;
use crate::store::dispatch::{self, Dispatcher, SlotLimits};
use crate::store::rules::server_clock::ServerClock;
use crate::timeouts::MAX_REQUEST_TIMEOUT;

/// How long to wait for a response.
const RESPONSE_TIMEOUT: Duration = MAX_REQUEST_TIMEOUT.saturating_add(Duration::from_secs(3));
/// The limits on concurrent requests. They are low because each request in flight needs its own connection, and an API
/// server gains nothing from more of them.
const CONCURRENCY_LIMITS: SlotLimits = SlotLimits { releases: 32, others: 32, ..SlotLimits::MULTIPLEXED };

pub(super) struct Connection {
    pub(super) clock: ServerClock,
    clients: Arc<ClientCache>,
    pub(super) dispatcher: Dispatcher,
    pub(super) withholds_credentials: bool,
}

pub(super) struct Response {
    pub(super) status: u16,
    pub(super) body: Value,
    pub(super) date: Option<Timestamp>,
    retry_after: Option<Duration>,
    withholds_credentials: bool,
}

impl Response {
    pub(super) fn success_body(&self) -> Result<&Value, StoreError> {
        match self.status {
            200..=202 if self.body.is_object() => Ok(&self.body),
            status => {
                let error = status_error(status, self.error_message(), self.withholds_credentials);
                Err(self.retry_after.into_iter().fold(error, StoreError::with_retry_after))
            }
        }
    }

    fn error_message(&self) -> &str {
        self.body["message"].as_str().unwrap_or("unexpected response")
    }

    /// Whether the response says that the Lease does not exist. A 404 for the namespace or from a proxy does not count.
    pub(super) fn is_lease_missing(&self) -> bool {
        self.status == 404 && self.body["details"]["kind"] == "leases"
    }
}

impl Connection {
    pub(super) fn new(mut config: Config, entries: ClusterAndUserDescriptions) -> Self {
        #[cfg(feature = "kubernetes")]
        crate::store::support::tls::ensure_default_provider();
        config.default_retry = false;
        let withholds_credentials = entries.withholds_credentials;
        let clients = Arc::new(ClientCache::new(config, entries));
        Self {
            clock: ServerClock::default(),
            clients,
            dispatcher: Dispatcher::new(CONCURRENCY_LIMITS),
            withholds_credentials,
        }
    }

    pub(super) fn config(&self) -> &Config {
        &self.clients.config
    }

    pub(super) fn server_address(&self) -> &str {
        let authority = self.config().cluster_url.authority().map_or("", |authority| authority.as_str());
        authority.rsplit('@').next().unwrap_or_default()
    }

    pub(super) async fn get(self: &Arc<Self>, path: String) -> Result<Response, StoreError> {
        self.send_with_auth_retry(Method::GET, path, String::new()).await
    }

    /// Sends a GET request, and returns the response without reading its body. Must run on the keeper.
    pub(super) async fn get_streaming(&self, path: &str) -> Result<http::Response<Body>, StoreError> {
        self.clients.get_with_valid_credentials().await?.send(&Method::GET, path, "").await
    }

    pub(super) async fn send_with_auth_retry(
        self: &Arc<Self>,
        method: Method,
        path: String,
        body: String,
    ) -> Result<Response, StoreError> {
        let this = Arc::clone(self);
        let request = async move {
            let client = this.clients.get_with_valid_credentials().await?;
            match this.send_once(&client, &method, &path, &body).await {
                Ok(response) if response.status == 401 => {
                    let client = this.clients.client_for_retry_after_401(client).await?;
                    this.send_once(&client, &method, &path, &body).await
                }
                Ok(response) if response.status == 403 && path != "/version" => {
                    // A server that is starting returns 403 for everything, even `/readyz`, until it has loaded the
                    // Roles. Check its readiness to distinguish that from a missing permission.
                    let readiness = this.send_once(&client, &Method::GET, "/readyz", "").await;
                    if readiness.ok().is_none_or(|readiness| matches!(readiness.status, 403 | 500..)) {
                        return Err(server_not_ready_error(
                            response.error_message(),
                            this.withholds_credentials,
                        ));
                    }
                    this.send_once(&client, &method, &path, &body).await
                }
                response => response,
            }
        };
        self.dispatcher.send_request_in_slot(request).await
    }

    async fn send_once(
        &self,
        client: &Client,
        method: &Method,
        path: &str,
        body: &str,
    ) -> Result<Response, StoreError> {
        dispatch::fail_if_caller_cancelled()?;

        let exchange = async {
            let sent = SystemTime::now();
            let (head, body) = client.send(method, path, body).await?.into_parts();

            let time = |name| DateTimeParser::new().parse_timestamp(head.headers.get(name)?).ok();
            let date = time(header::DATE);
            if let Some(date) = date {
                self.clock.adjust_to_response_date(date.into(), sent, SystemTime::now());
            }

            let seconds =
                head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            let retry_after = seconds
                .map(Duration::from_secs)
                .or_else(|| time(header::RETRY_AFTER)?.duration_since(date?).try_into().ok());

            let body = serde_json::from_slice(&body.collect_bytes().await.map_err(StoreError::unknown)?);
            Ok(Response {
                status: head.status.as_u16(),
                body: body.unwrap_or_default(),
                date,
                retry_after,
                withholds_credentials: self.withholds_credentials,
            })
        };

        let reconnect = || self.clients.spawn_pool_replacement(client);
        let response = tokio::time::timeout(
            RESPONSE_TIMEOUT,
            client.stall_detector().run_detecting_stall(exchange, reconnect),
        )
        .await;
        response.map_err(|_| {
            reconnect();
            StoreError::unknown(format!("no response within {RESPONSE_TIMEOUT:?}"))
        })?
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.dispatcher.is_forked() {
            // Leak the client in a forked child: the driver's tasks stayed in the parent, and may have left their
            // queues locked.
            std::mem::forget(Arc::clone(&self.clients));
        }
    }
}

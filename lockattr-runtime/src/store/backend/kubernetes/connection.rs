//! Raw requests to the API server, because `kube::Api` hides the `Date` header.
//!
//! Invariant: the client lives on the keeper, and a write is repeated only after a 401 or 403, which has no effect.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{Method, Request, header};
use k8s_openapi::jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use k8s_openapi::serde_json::{self, Value};
use kube_client::{Config, client::Body};
use tokio::{sync::Mutex, task::spawn_blocking};

use super::error::{of_driver, of_status, of_unready};
use crate::error::StoreError;
use crate::store::dispatch::{self, Dispatcher, Limits};
use crate::store::rules::server_clock::ServerClock;
use crate::store::support::stall::StallDetector;

/// Longer than the locker's own five seconds.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Each request in flight needs a connection, and an API server gains nothing from more.
const LIMITS: Limits = Limits { releases: 32, others: 32, ..Limits::MULTIPLEXED };

pub(super) struct Connection {
    pub(super) config: Config,
    pub(super) clock: Arc<ServerClock>,
    client: Mutex<Option<Arc<Client>>>,
    pub(super) dispatcher: Dispatcher,
}

pub(super) struct Client {
    driver: kube_client::Client,
    stalls: StallDetector,
}

pub(super) struct Response {
    pub(super) status: u16,
    pub(super) body: Value,
    pub(super) date: Option<Timestamp>,
    retry_after: Option<Duration>,
}

impl Response {
    pub(super) fn ok(&self) -> Result<&Value, StoreError> {
        match self.status {
            200..=202 if self.body.is_object() => Ok(&self.body),
            status => Err(match (of_status(status, self.message()), self.retry_after) {
                (error, Some(delay)) => error.with_retry_after(delay),
                (error, None) => error,
            }),
        }
    }

    fn message(&self) -> &str {
        self.body["message"].as_str().unwrap_or("unexpected response")
    }

    /// A 404 for the namespace or from a proxy says nothing about the Lease.
    pub(super) fn is_missing(&self) -> bool {
        self.status == 404 && self.body["details"]["kind"] == "leases"
    }
}

impl Connection {
    pub(super) fn new(mut config: Config) -> Self {
        // The driver panics if two providers are compiled in and neither is installed.
        #[cfg(feature = "kubernetes")]
        #[allow(deprecated, reason = "the provider that rustls prefers needs more tools to build")]
        rustls::crypto::ring::default_provider().install_default().ok();
        config.default_retry = false;
        let (clock, client) = (Arc::default(), Mutex::default());
        Self { config, clock, client, dispatcher: Dispatcher::new(LIMITS) }
    }

    pub(super) fn server(&self) -> &str {
        let authority = self.config.cluster_url.authority().map_or("", |authority| authority.as_str());
        authority.rsplit('@').next().unwrap_or_default()
    }

    pub(super) async fn get(self: &Arc<Self>, path: String) -> Result<Response, StoreError> {
        self.request(Method::GET, path, String::new()).await
    }

    pub(super) async fn request(
        self: &Arc<Self>,
        method: Method,
        path: String,
        body: String,
    ) -> Result<Response, StoreError> {
        let this = Arc::clone(self);
        let request = async move {
            match this.attempt(&method, &path, &body).await {
                Ok(response) if response.status == 401 => this.attempt(&method, &path, &body).await,
                Ok(response) if response.status == 403 && path != "/version" => {
                    // A starting server denies everything until it has loaded the Roles, even this check.
                    let readiness = this.attempt(&Method::GET, "/readyz", "").await;
                    if readiness.ok().is_none_or(|readiness| matches!(readiness.status, 403 | 500..)) {
                        return Err(of_unready(response.message()));
                    }
                    this.attempt(&method, &path, &body).await
                }
                response => response,
            }
        };
        self.dispatcher.send(request).await
    }

    async fn attempt(&self, method: &Method, path: &str, body: &str) -> Result<Response, StoreError> {
        let client = self.client().await?;
        dispatch::check_caller()?;
        let exchange = async {
            let sent = SystemTime::now();
            let (head, body) = send(&client, method, path, body).await?.into_parts();
            let time = |name| DateTimeParser::new().parse_timestamp(head.headers.get(name)?).ok();
            let date = time(header::DATE);
            if let Some(date) = date {
                self.clock.observe(date.into(), sent, SystemTime::now());
            }
            let seconds =
                head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            let retry_after = seconds
                .map(Duration::from_secs)
                .or_else(|| time(header::RETRY_AFTER)?.duration_since(date?).try_into().ok());
            let body = serde_json::from_slice(&body.collect_bytes().await.map_err(StoreError::unknown)?);
            Ok(Response { status: head.status.as_u16(), body: body.unwrap_or_default(), date, retry_after })
        };
        // A new client reloads rotated credentials, and has no dead connections in its pool. The mutex is only
        // held for long while one is being created.
        let discard = || {
            if let Ok(mut current) = self.client.try_lock() {
                current.take_if(|current| Arc::ptr_eq(current, &client));
            }
        };
        let response = tokio::time::timeout(TIMEOUT, client.stalls.watch(exchange, discard)).await;
        if matches!(response, Err(_) | Ok(Ok(Response { status: 401, .. }))) {
            discard();
        }
        response.map_err(|_| StoreError::unknown(format!("no response within {TIMEOUT:?}")))?
    }

    /// Must run on the keeper.
    pub(super) async fn client(&self) -> Result<Arc<Client>, StoreError> {
        let mut current = self.client.lock().await;
        if let Some(client) = &*current {
            return Ok(Arc::clone(client));
        }
        dispatch::check_caller()?;
        let config = self.config.clone();
        // This may run a credential plugin, several times.
        let task =
            spawn_blocking(|| kube_client::Client::try_from(config).map_err(|error| of_driver(&error)));
        let built = tokio::time::timeout(TIMEOUT * 3, task).await;
        let built = built.map_err(|_| StoreError::refused("the credential plugin timed out"))?;
        let driver = built.map_err(|panic| StoreError::refused(panic).lasting())??;
        Ok(Arc::clone(current.insert(Arc::new(Client { driver, stalls: StallDetector::default() }))))
    }
}

pub(super) async fn send(
    client: &Client,
    method: &Method,
    path: &str,
    body: &str,
) -> Result<http::Response<Body>, StoreError> {
    let format = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, format);
    let request = request.header(header::USER_AGENT, "lockattr").body(Vec::from(body).into());
    client.driver.send(request.map_err(StoreError::refused)?).await.map_err(|error| of_driver(&error))
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.dispatcher.is_forked() {
            // The driver's tasks stayed in the parent, and may have left its queues locked.
            std::mem::forget(self.client.get_mut().take());
        }
    }
}

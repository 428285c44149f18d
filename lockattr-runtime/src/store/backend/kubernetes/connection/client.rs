//! The current credentials and connection pool, which are replaced independently. Everything here runs on the keeper.
//!
//! Invariants: the credentials and the pool each stay in use until their replacement exists. A request waits for new
//! credentials only if the current ones have expired or were rejected, and a renewal waits only briefly.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::{Method, Request, header};
use kube_client::{Config, client::Body};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::credentials::Credentials;
use crate::error::StoreError;
use crate::rt::blocking;
use crate::store::backend::kubernetes::error::{ClusterAndUserDescriptions, driver_error};
use crate::store::dispatch::{self, Priority};
use crate::store::support::stall::StallDetector;

const CREDENTIAL_PLUGIN_TIMEOUT: Duration = Duration::from_secs(24);
/// How long a renewal waits for new credentials before it tries the current ones.
const RENEWAL_WAIT_FOR_CREDENTIALS: Duration = Duration::from_secs(1);
/// The minimum time between background refreshes of the credentials. Without it, a plugin that fails or returns its
/// cached token would be run for every request.
const MIN_CREDENTIAL_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The time between the requests that test a new pool. Each starts without waiting for the previous one, so that
/// neither a slow server nor a connection lost during a failover prevents replacing the pool.
const RECONNECT_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RECONNECT_PROBES: usize = 8;

pub(super) struct ClientCache {
    pub(super) config: Config,
    entry_names: Arc<ClusterAndUserDescriptions>,
    current: Mutex<Option<Client>>,
    /// The earliest time for the next background refresh of the credentials. The mutex is held while credentials are
    /// loaded, so that only one load runs at a time.
    next_refresh: Arc<AsyncMutex<Option<Instant>>>,
}

#[derive(Clone)]
pub(super) struct Client {
    credentials: Arc<Credentials>,
    pool: Arc<Pool>,
}

struct Pool {
    driver: kube_client::Client,
    entry_names: Arc<ClusterAndUserDescriptions>,
    stall_detector: StallDetector,
    is_being_replaced: AtomicBool,
}

/// Why credentials are loaded.
#[derive(Clone, Copy, PartialEq)]
enum ReloadReason {
    Expiry,
    /// The server returned 401. This also replaces the pool, because the cause may be a client certificate, whose file
    /// is read only when a pool is created.
    Rejection,
}

impl ClientCache {
    pub(super) fn new(config: Config, entries: ClusterAndUserDescriptions) -> Self {
        Self {
            config,
            entry_names: Arc::new(entries),
            current: Mutex::default(),
            next_refresh: Arc::default(),
        }
    }

    fn current(&self) -> MutexGuard<'_, Option<Client>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn get_with_valid_credentials(self: &Arc<Self>) -> Result<Client, StoreError> {
        let Some(client) = self.current().clone() else {
            return self.reload_unless_already_replaced(None, ReloadReason::Expiry).await;
        };
        if client.credentials.is_expired() {
            return self.refresh_client(client, ReloadReason::Expiry).await;
        }
        if client.credentials.expires_soon()
            && let Ok(next_refresh) = Arc::clone(&self.next_refresh).try_lock_owned()
            && next_refresh.is_none_or(|at| at <= Instant::now())
        {
            // Refresh in the background and ignore a failure. Once the credentials have expired, a request loads them
            // itself and reports the error.
            tokio::spawn(
                Arc::clone(self).load_credentials_and_cache_client(next_refresh, ReloadReason::Expiry),
            );
        }
        Ok(client)
    }

    /// The client with which to repeat a request after a 401.
    pub(super) async fn client_for_retry_after_401(
        self: &Arc<Self>,
        rejected: Client,
    ) -> Result<Client, StoreError> {
        self.refresh_client(rejected, ReloadReason::Rejection).await
    }

    /// Reloads the client. A renewal gets `old` back if reloading fails or is slow.
    async fn refresh_client(
        self: &Arc<Self>,
        old: Client,
        reason: ReloadReason,
    ) -> Result<Client, StoreError> {
        let reload = self.reload_unless_already_replaced(Some(&old), reason);
        if !matches!(Priority::current(), Priority::Renewal) {
            return reload.await;
        }
        // A renewal waits only briefly, and then uses the old credentials. They may still work, since the server also
        // returns 401 while its authenticator is down.
        let reloaded = timeout(RENEWAL_WAIT_FOR_CREDENTIALS, reload).await;
        Ok(reloaded.ok().and_then(Result::ok).unwrap_or(old))
    }

    /// Loads new credentials and returns the updated client. If another request has already replaced the credentials of
    /// `old`, returns the current client instead.
    async fn reload_unless_already_replaced(
        self: &Arc<Self>,
        old: Option<&Client>,
        reason: ReloadReason,
    ) -> Result<Client, StoreError> {
        let next_refresh = Arc::clone(&self.next_refresh).lock_owned().await;
        let is_new =
            |client: &Client| old.is_none_or(|old| !Arc::ptr_eq(&old.credentials, &client.credentials));
        if let Some(client) = self.current().clone().filter(is_new) {
            return Ok(client);
        }
        dispatch::fail_if_caller_cancelled()?;
        // Load in a separate task, so that loading continues if a renewal stops waiting for it.
        tokio::spawn(Arc::clone(self).load_credentials_and_cache_client(next_refresh, reason))
            .await
            .map_err(StoreError::refused)?
    }

    async fn load_credentials_and_cache_client(
        self: Arc<Self>,
        mut next_refresh: OwnedMutexGuard<Option<Instant>>,
        reason: ReloadReason,
    ) -> Result<Client, StoreError> {
        let this = Arc::clone(&self);
        let task = blocking::spawn(move || {
            let old = this.current().clone().map(|client| client.credentials);
            let new = Credentials::load(&this.config.auth_info, &this.entry_names.user, old.as_deref())?;
            let keeps_pool = reason == ReloadReason::Expiry
                && old.is_some_and(|old| old.client_cert_and_key == new.client_cert_and_key);
            let pool = if keeps_pool { None } else { Some(this.new_pool(&new)?) };
            Ok::<_, StoreError>((Arc::new(new), pool))
        });
        let loaded = timeout(CREDENTIAL_PLUGIN_TIMEOUT, task).await;
        *next_refresh = Some(Instant::now() + MIN_CREDENTIAL_REFRESH_INTERVAL);
        let loaded = loaded.map_err(|_| StoreError::refused("the credential plugin timed out"))?;
        let (credentials, pool) = loaded.map_err(StoreError::refused)??;
        let mut current = self.current();
        let pool =
            pool.or_else(|| Some(current.take()?.pool)).expect("only an existing client's pool is kept");
        Ok(current.insert(Client { credentials, pool }).clone())
    }

    /// Creates a connection pool that uses `credentials`. Blocks the thread to read certificate files.
    fn new_pool(&self, credentials: &Credentials) -> Result<Arc<Pool>, StoreError> {
        let driver = kube_client::Client::try_from(
            credentials.replace_credential_sources_in_config(self.config.clone()),
        );
        Ok(Arc::new(Pool {
            driver: driver.map_err(|error| driver_error(&error, &self.entry_names))?,
            entry_names: Arc::clone(&self.entry_names),
            stall_detector: StallDetector::default(),
            is_being_replaced: AtomicBool::new(false),
        }))
    }

    /// Replaces the pool of `stalled`, whose connections may be dead, as soon as a new connection works.
    pub(super) fn spawn_pool_replacement(self: &Arc<Self>, stalled: &Client) {
        if stalled.pool.is_being_replaced.swap(true, Ordering::Relaxed) {
            return;
        }
        let (this, stalled) = (Arc::clone(self), stalled.clone());
        tokio::spawn(async move {
            if let Some(pool) = Arc::clone(&this).build_and_probe_replacement_pool(stalled.credentials).await
                && let Some(client) = this.current().as_mut()
                && Arc::ptr_eq(&client.pool, &stalled.pool)
            {
                client.pool = pool;
            } else {
                stalled.pool.is_being_replaced.store(false, Ordering::Relaxed);
            }
        });
    }

    async fn build_and_probe_replacement_pool(
        self: Arc<Self>,
        credentials: Arc<Credentials>,
    ) -> Option<Arc<Pool>> {
        let task =
            blocking::spawn(move || self.new_pool(&credentials).map(|pool| Client { credentials, pool }));
        let (client, mut probes) = (task.await.ok()?.ok()?, JoinSet::new());
        for _ in 0..MAX_RECONNECT_PROBES {
            probes.spawn(client.clone().server_responds());
            let next = Instant::now() + RECONNECT_PROBE_INTERVAL;
            while let Ok(Some(outcome)) = timeout_at(next, probes.join_next()).await {
                if matches!(outcome, Ok(true)) {
                    return Some(client.pool);
                }
            }
            sleep_until(next).await;
        }
        None
    }
}

impl Client {
    pub(super) fn stall_detector(&self) -> &StallDetector {
        &self.pool.stall_detector
    }

    pub(super) async fn send(
        &self,
        method: &Method,
        path: &str,
        body: &str,
    ) -> Result<http::Response<Body>, StoreError> {
        let format =
            if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let mut request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, format);
        if let Some(authorization) = &self.credentials.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.header(header::USER_AGENT, "lockattr").body(Vec::from(body).into());
        let response = self.pool.driver.send(request.map_err(StoreError::refused)?).await;
        response.map_err(|error| driver_error(&error, &self.pool.entry_names))
    }

    /// Whether the API server responds to a request. A 5xx status does not count, since a load balancer without a
    /// backend returns one.
    async fn server_responds(self) -> bool {
        let exchange = async {
            let (head, body) = self.send(&Method::GET, "/version", "").await?.into_parts();
            // Reading the body returns the connection to the pool.
            body.collect_bytes().await.map(|_| head.status).map_err(StoreError::unknown)
        };
        // Send the probe through the stall detector, which detects stalls only on a pool that has had a response.
        self.stall_detector()
            .run_detecting_stall(exchange, || ())
            .await
            .is_ok_and(|status| !status.is_server_error())
    }
}

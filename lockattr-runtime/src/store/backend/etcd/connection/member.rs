//! The connection to one address, and its login.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, Error};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::Instant;

use super::Connector;
use crate::store::backend::etcd::error::{is_auth_disabled, is_login_required, is_token_outdated};

/// How long a connection is kept at least, so that a cluster without a leader is not flooded with new ones.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct Member {
    pub(super) address: String,
    client: OnceCell<Arc<Client>>,
    /// A client without credentials, which is used instead of `client` while the cluster has authentication disabled.
    anonymous_client: OnceCell<Arc<Client>>,
    /// When the last refresh of an outdated token began.
    last_token_refresh: Mutex<Option<Instant>>,
    /// `None` for the application's client, which cannot be replaced.
    created_at: Option<Instant>,
}

impl Member {
    pub(super) fn new(address: String, client: OnceCell<Arc<Client>>) -> Self {
        let created_at = (!client.initialized()).then(Instant::now);
        Self {
            address,
            client,
            anonymous_client: OnceCell::new(),
            last_token_refresh: Mutex::default(),
            created_at,
        }
    }

    pub(super) fn may_reconnect(&self) -> bool {
        self.created_at.is_some_and(|created_at| created_at.elapsed() > RECONNECT_INTERVAL)
    }

    pub(super) async fn get_or_connect(&self, connector: &Connector) -> Result<Arc<Client>, Error> {
        if let Some(client) = self.client.get().or(self.anonymous_client.get()) {
            return Ok(Arc::clone(client));
        }
        match self.get_or_connect_with_credentials(connector).await {
            Err(error) if is_auth_disabled(&error) => {
                let connector = connector.without_credentials();
                self.anonymous_client.get_or_try_init(|| connector.connect(&self.address)).await.cloned()
            }
            client => client,
        }
    }

    async fn get_or_connect_with_credentials(&self, connector: &Connector) -> Result<Arc<Client>, Error> {
        self.client.get_or_try_init(|| connector.connect(&self.address)).await.cloned()
    }

    /// Sends a request, and resends it if etcd requires a new login first, which the driver does not handle.
    pub(super) async fn send_with_login_retry<T, W>(
        &self,
        connector: &Connector,
        client: Arc<Client>,
        request: &impl Fn(Arc<Client>) -> W,
    ) -> Result<T, Error>
    where
        W: Future<Output = Result<T, Error>>,
    {
        let sent_at = Instant::now();
        match Box::pin(request(Arc::clone(&client))).await {
            Err(error) if is_token_outdated(&error) => {}
            Err(error) if is_login_required(&error) && self.anonymous_client.initialized() => {
                return Box::pin(request(self.get_or_connect_with_credentials(connector).await?)).await;
            }
            response => return response,
        }
        let mut login = self.last_token_refresh.lock().await;
        // Refresh the token only if no refresh has begun since this request was sent, so that all rejected requests
        // share one login.
        if login.is_none_or(|began| began < sent_at) {
            let began = Instant::now();
            client.refresh_token().await?;
            *login = Some(began);
        }
        drop(login);
        Box::pin(request(client)).await
    }
}

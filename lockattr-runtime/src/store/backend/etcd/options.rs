//! How an etcd store is opened.

use etcd_client::Client;

use super::connection::Connection;
use super::url::{is_secure, settings};
use super::{Etcd, EtcdStore};
use crate::error::{LockError, Step};

/// How an [`EtcdStore`] is opened.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::store::EtcdOptions;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// // Nothing listens on port 1, and the error says so.
/// let options = EtcdOptions::new().directory("app/locks");
/// let error = options.connect("etcd://127.0.0.1:1").await.unwrap_err();
/// assert!(error.to_string().contains("refused"), "{error}");
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct EtcdOptions {
    pub(super) directory: String,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self { directory: "lockattr".to_owned() }
    }
}

impl EtcdOptions {
    /// The defaults: the directory `lockattr`.
    pub fn new() -> Self {
        Self::default()
    }

    /// What the names of all keys in etcd begin with, `lockattr` by default. Nothing else may write there.
    pub fn directory(mut self, name: impl Into<String>) -> Self {
        self.directory = name.into();
        self
    }

    /// Opens the store with a client of the application. It sends nothing yet.
    ///
    /// The client's connections live on the application's runtime. While that runtime is blocked, or after it has ended,
    /// leases are lost. [`connect`](Self::connect) makes clients that do not depend on it.
    #[must_use]
    pub fn from_client(self, client: &Client) -> EtcdStore {
        EtcdStore::new(Etcd::new(Connection::of_client(client.clone()), &self.directory))
    }

    /// Connects to the cluster that `url` names, and checks it. [`EtcdStore::connect`] has the form of the URL.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is wrong, [`LockError::Store`] if no member can be reached or used. The error says
    /// why, and never shows a password.
    pub async fn connect(mut self, url: &str) -> Result<EtcdStore, LockError> {
        let address = self.read(url).map_err(|reason| LockError::Setup { reason })?;
        let is_secure = is_secure(url);
        let settings = settings(&address, is_secure).map_err(|reason| LockError::Setup { reason })?;
        let scheme = if is_secure { "https" } else { "http" };
        let hosts = address.hosts.iter().map(|host| format!("{scheme}://{host}")).collect();
        let store = EtcdStore::new(Etcd::new(Connection::new(hosts, settings), &self.directory));
        match store.cells().records.check().await {
            Ok(()) => Ok(store),
            Err(source) => Err(LockError::of_store(&store.cells().place(), Step::Connect, "etcd", source)),
        }
    }
}

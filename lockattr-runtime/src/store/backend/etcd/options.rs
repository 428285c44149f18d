//! How an etcd store is opened.

use etcd_client::Client;

use super::connection::{Connection, Connector};
use super::error::with_tls_hint;
use super::{Etcd, EtcdStore};
use crate::error::{LockError, Step, setup_error};
use crate::store::support::tls::TlsUrlSettings;

/// Options for opening an [`EtcdStore`].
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
    pub(super) leading_slash: bool,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self { directory: "lockattr".to_owned(), leading_slash: false }
    }
}

impl EtcdOptions {
    /// Creates the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the prefix of all etcd keys, which must be reserved for locks. Defaults to `lockattr`.
    pub fn directory(mut self, name: impl Into<String>) -> Self {
        self.directory = name.into();
        self
    }

    /// Starts keys with a slash, as in `/lockattr/`. By default, slashes around the directory are removed.
    ///
    /// Processes that differ in this setting do not exclude each other.
    pub fn leading_slash(mut self, leading_slash: bool) -> Self {
        self.leading_slash = leading_slash;
        self
    }

    /// Creates a store from an existing client, without sending any request.
    ///
    /// The client runs on your application's runtime, so locks are lost if that runtime stays blocked or
    /// shuts down. It sends no release once `main` has returned, so end your tasks and await [`flush`](crate::flush)
    /// first, or their keys stay locked until they expire. [`connect`](Self::connect) uses a background thread instead.
    #[must_use]
    pub fn from_client(self, client: &Client) -> EtcdStore {
        Etcd::new(Connection::from_client(client.clone()), &self).into_store()
    }

    /// Connects to `url` and checks permissions. See [`EtcdStore::connect`] for the URL format.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Setup`] if the URL is invalid, and [`LockError::Store`] if no server is
    /// reachable, authentication fails or a permission is missing. Errors never contain the password.
    pub async fn connect(mut self, url: &str) -> Result<EtcdStore, LockError> {
        let (address, tls) = self.parse_url_and_apply_options(url).map_err(setup_error)?;
        let connector = Connector::new(address.username_and_password, tls.as_ref()).map_err(setup_error)?;
        let secure = if tls.is_some() { "s" } else { "" };
        let hosts = address.hosts.iter().map(|host| format!("http{secure}://{host}")).collect();
        let store = Etcd {
            cluster_url: format!("etcd{secure}://{}", address.hosts.join(",")),
            skips_tls_verification: tls.as_ref().is_some_and(TlsUrlSettings::skips_verification),
            ..Etcd::new(Connection::new(hosts, connector), &self)
        }
        .into_store();
        match store.cells().records.check_permissions().await {
            Ok(()) => Ok(store),
            Err(source) => {
                let source = if tls.is_some() { with_tls_hint(source) } else { source };
                Err(LockError::store_error(&store.cells().describe(), Step::Connect, "etcd", source))
            }
        }
    }
}

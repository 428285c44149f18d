//! How a ZooKeeper store is opened.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use zookeeper_client::Connector;

use super::codec::PathCodec;
use super::connection::{Connection, TLS_PREFIX, tls};
use super::records::ZooKeeperCells;
use super::{ZooKeeper, ZooKeeperStore};
use crate::error::{LockError, Step, StoreError, setup_error};
use crate::rt::fork::ForkGuard;
use crate::store::dispatch::{Dispatcher, SlotLimits};
use crate::store::support::listener::Listener;

/// The timeout of the plain TCP connection with which `diagnose_unreachable` finds out why a server is unreachable.
const TCP_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Options for opening a [`ZooKeeperStore`].
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::store::ZooKeeperOptions;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// // Nothing listens on port 1, and the error says so.
/// let options = ZooKeeperOptions::new().root("/app/locks");
/// let error = options.connect("zookeeper://127.0.0.1:1").await.unwrap_err();
/// assert!(error.to_string().contains("refused"), "{error}");
/// # }
/// ```
#[derive(Clone)]
#[must_use]
pub struct ZooKeeperOptions {
    pub(super) root: String,
    pub(super) connector: Option<Connector>,
    pub(super) is_fair: bool,
}

// Omits the connector, because the driver's `Debug` output for it would show some passwords.
impl fmt::Debug for ZooKeeperOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZooKeeperOptions").field("root", &self.root).finish_non_exhaustive()
    }
}

impl Default for ZooKeeperOptions {
    fn default() -> Self {
        Self { root: "/lockattr".to_owned(), connector: None, is_fair: false }
    }
}

impl ZooKeeperOptions {
    /// Creates the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the root node, which must be reserved for locks and is created if missing. Defaults to
    /// `/lockattr`.
    pub fn root(mut self, path: impl Into<String>) -> Self {
        self.root = path.into();
        self
    }

    /// Sets the driver's connector, for SASL or a custom TLS configuration.
    ///
    /// Enable `sasl` or `tls` in your own `zookeeper-client` dependency. TLS also needs a `zookeepers:` URL.
    /// The store overrides the session and connection timeouts.
    pub fn connector(mut self, connector: Connector) -> Self {
        self.connector = Some(connector);
        self
    }

    /// Sets whether a backlog of waiting processes is served in arrival order, like `fair=true` in the URL. Off by default.
    ///
    /// This prevents starvation, but lowers a busy key's throughput. Use the same setting in all processes.
    pub fn fair(mut self, enabled: bool) -> Self {
        self.is_fair = enabled;
        self
    }

    /// Connects to `url` and checks permissions. See [`ZooKeeperStore::connect`] for the URL format.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Setup`] if the URL is invalid, and [`LockError::Store`] if no server is
    /// reachable, authentication fails or a permission is missing. Errors never contain the password.
    pub async fn connect(mut self, url: &str) -> Result<ZooKeeperStore, LockError> {
        let (hosts, root, mut connector, tls) = self.parse_url(url).map_err(setup_error)?;
        if let Some(tls) = tls {
            connector = tls::apply_tls_settings(connector, &tls).map_err(setup_error)?;
        }
        let codec = PathCodec::new(&root).map_err(setup_error)?;
        let location = format!("{}, {}", hosts.join(","), codec.root());
        let dispatcher = Dispatcher::new(SlotLimits::MULTIPLEXED);
        match dispatcher.send_request_in_slot(connect_and_prepare_cells(connector, hosts, codec)).await {
            Ok(records) => Ok(ZooKeeperStore::with_dispatcher(
                ZooKeeper {
                    records: Arc::new(records),
                    listener: Listener::default(),
                    dispatcher: dispatcher.clone(),
                },
                dispatcher.clone(),
            )
            .with_waitlist(self.is_fair)),
            Err(source) => Err(LockError::store_error(&location, Step::Connect, "zookeeper", source)),
        }
    }
}

async fn connect_and_prepare_cells(
    connector: Connector,
    hosts: Vec<String>,
    codec: PathCodec,
) -> Result<ZooKeeperCells, StoreError> {
    // The driver cannot work in a forked child, which inherits the file descriptors of the driver's background thread
    // but not the thread itself.
    static FIRST_PROCESS: OnceLock<ForkGuard> = OnceLock::new();
    if FIRST_PROCESS.get_or_init(ForkGuard::new).is_forked() {
        return Err(StoreError::refused(
            "the ZooKeeper driver cannot be used in a process forked from one that has used it; connect \
             only after forking, or exec the child",
        )
        .not_retryable());
    }
    let connection = match Connection::connect_and_probe_session_limits(connector, hosts.join(",")).await {
        Ok(connection) => connection,
        Err(error) if error.is_retryable() => {
            return Err(diagnose_unreachable(hosts).await.unwrap_or(error));
        }
        Err(error) => return Err(error),
    };
    ZooKeeperCells::create_paths_and_check_permissions(connection, codec).await
}

/// Tries a plain TCP connection to each host, because the driver does not report why connecting failed. If all hosts
/// are unreachable, returns the error of the first.
async fn diagnose_unreachable(hosts: Vec<String>) -> Option<StoreError> {
    let first_reason = move || {
        let reasons = hosts.iter().map(|host| {
            let name = host.trim_start_matches(TLS_PREFIX);
            let reached = name
                .to_socket_addrs()
                .map_err(|error| io::Error::other(format!("DNS error: {error}")))
                .and_then(|mut addresses| addresses.next().ok_or_else(|| ErrorKind::NotFound.into()))
                .and_then(|address| TcpStream::connect_timeout(&address, TCP_PROBE_TIMEOUT));
            // A server at its connection limit accepts a connection and then resets it, so a reset counts as reachable.
            let was_accepted = |error: &io::Error| {
                matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
            };
            reached
                .err()
                .filter(|error| !was_accepted(error))
                .map(|error| StoreError::refused(format!("{name}: {error}")))
        });
        reasons.collect::<Option<Vec<_>>>()?.into_iter().next()
    };
    crate::rt::blocking::spawn(first_reason).await.ok()?
}

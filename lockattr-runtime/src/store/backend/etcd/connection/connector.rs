//! Creates the driver's client for one member.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error};

use crate::store::support::tls::TlsUrlSettings;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a connection with a request in flight is pinged. etcd closes a connection that is pinged more often than
/// every five seconds, or while it is idle.
const HTTP2_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(6);
const HTTP2_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often TCP probes an idle connection, so that firewalls do not drop it.
const TCP_KEEPALIVE: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
pub(crate) struct Connector {
    settings: ConnectOptions,
    user: Option<(String, String)>,
    #[cfg(feature = "etcd-tls-no-provider")]
    unverified_channel_builder: Option<super::unverified::UnverifiedTlsChannelBuilder>,
}

impl Connector {
    pub(crate) fn new(user: Option<(String, String)>, tls: Option<&TlsUrlSettings>) -> Result<Self, String> {
        let settings = ConnectOptions::new()
            .with_connect_timeout(CONNECT_TIMEOUT)
            .with_keep_alive(HTTP2_KEEPALIVE_INTERVAL, HTTP2_KEEPALIVE_TIMEOUT)
            .with_keep_alive_while_idle(false)
            .with_tcp_keepalive(TCP_KEEPALIVE)
            // Makes a member that has no leader reject requests, instead of waiting for a leader.
            .with_require_leader(true)
            .with_auto_token_refresh(true);
        let connector = Self {
            settings,
            user,
            #[cfg(feature = "etcd-tls-no-provider")]
            unverified_channel_builder: None,
        };
        match tls {
            None => Ok(connector),
            #[cfg(feature = "etcd-tls-no-provider")]
            Some(tls) => connector.with_tls(tls),
            #[cfg(not(feature = "etcd-tls-no-provider"))]
            Some(_) => Err("this build has no TLS for etcd; enable lockattr's `etcd-tls` feature".to_owned()),
        }
    }

    #[cfg(feature = "etcd-tls-no-provider")]
    fn with_tls(mut self, tls: &TlsUrlSettings) -> Result<Self, String> {
        use etcd_client::{Certificate, Identity, TlsOptions};

        let (pem, mut options) = (tls.read_files()?, TlsOptions::new());
        if let Some((cert, key)) = pem.identity {
            options = options.identity(Identity::from_pem(cert, key));
        }
        if tls.skips_verification() {
            crate::store::support::tls::warn_unverified();
            self.unverified_channel_builder =
                Some(super::unverified::UnverifiedTlsChannelBuilder(options.clone()));
        } else if let Some(ca) = pem.ca {
            options = options.ca_certificate(Certificate::from_pem(ca));
        } else {
            options = options.with_native_roots();
        }
        self.settings = self.settings.with_tls(options);
        Ok(self)
    }

    pub(super) fn without_credentials(&self) -> Self {
        Self { user: None, ..self.clone() }
    }

    /// Creates a client for the member at `address`. The driver's futures are boxed because they are large.
    pub(crate) async fn connect(&self, address: &str) -> Result<Arc<Client>, Error> {
        let settings = Some(match &self.user {
            Some((name, password)) => self.settings.clone().with_user(name, password),
            None => self.settings.clone(),
        });
        #[cfg(feature = "etcd-tls-no-provider")]
        if let Some(channel) = self.unverified_channel_builder.clone() {
            return Box::pin(Client::connect_with_balanced_channel([address], settings, channel))
                .await
                .map(Arc::new);
        }
        Box::pin(Client::connect([address], settings)).await.map(Arc::new)
    }
}

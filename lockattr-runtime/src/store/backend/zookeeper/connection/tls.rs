//! Applies a URL's TLS settings, if the application has enabled the driver's `tls` feature.
//!
//! lockattr has no Cargo feature that enables it. `cfg` cannot test another crate's features, so this module relies on name resolution: if the driver has `TlsOptions` and
//! `with_tls`, they take precedence over the stubs in `fallback`.

use zookeeper_client::Connector;

#[allow(unused_imports, reason = "shadowed if the driver has TLS")]
use self::fallback::{TlsOptions, WithTls as _};
use crate::store::support::tls::TlsUrlSettings;

pub(crate) fn apply_tls_settings(connector: Connector, tls: &TlsUrlSettings) -> Result<Connector, String> {
    if tls.skips_verification() {
        return Err(
            "the ZooKeeper driver cannot skip certificate verification; replace `insecure=` with `ca=`"
                .to_owned(),
        );
    }
    let pem = tls.read_files()?;
    let ca = pem.ca.ok_or(
        "the ZooKeeper driver trusts no CA by default; add `ca=/path/to/ca.pem` to the URL, or use \
         `ZooKeeperOptions::connector`",
    )?;
    let options = {
        #[allow(unused_imports, clippy::wildcard_imports, reason = "imports `TlsOptions` if it exists")]
        use zookeeper_client::*;
        TlsOptions::new()
    };
    let (text, failed) =
        (String::from_utf8_lossy, |error| format!("cannot configure TLS for ZooKeeper: {error}"));
    let mut options = options.with_pem_ca(&text(&ca)).map_err(failed)?;
    if let Some((cert, key)) = pem.identity {
        options = options.with_pem_identity(&text(&cert), &text(&key)).map_err(failed)?;
    }
    Ok(connector.with_tls(options))
}

#[allow(dead_code, clippy::unused_self, reason = "mirrors the driver's API")]
mod fallback {
    const TLS_MISSING_MESSAGE: &str = "the driver was built without it; run `cargo add zookeeper-client --features tls` in your \
                           application, or install the CLI with `--features zookeeper,zookeeper-client/tls`";

    pub(super) struct TlsOptions;

    impl TlsOptions {
        pub(super) fn new() -> Self {
            Self
        }

        pub(super) fn with_pem_ca(self, _: &str) -> Result<Self, &'static str> {
            Err(TLS_MISSING_MESSAGE)
        }

        pub(super) fn with_pem_identity(self, _: &str, _: &str) -> Result<Self, &'static str> {
            Err(TLS_MISSING_MESSAGE)
        }
    }

    pub(super) trait WithTls: Sized {
        /// Never reached, since `with_pem_ca` fails first.
        fn with_tls(self, _: TlsOptions) -> Self {
            self
        }
    }

    impl WithTls for super::Connector {}
}

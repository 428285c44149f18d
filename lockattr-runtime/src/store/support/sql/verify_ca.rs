//! Makes `verify-ca` safe. The driver trusts the system's CAs beside the configured one, so without a check of the
//! hostname, anyone with a public certificate for any host could pose as the server and get the password.

use std::env::var_os;
use std::fs::canonicalize;

use super::driver::{Options, SqlDriver};
use super::renewal::tls_file_paths;

/// How the mode `verify-ca` is applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum VerifyCa {
    /// The driver trusts no other CA, so the issuer identifies the server.
    IssuerOnly,
    WithHostname,
}

/// Turns on the hostname check where `hosts` need it. Returns `None` if they have another mode. Call it while the
/// options still have the CA's path.
pub(super) fn secure<DB: SqlDriver>(hosts: &mut [Options<DB>]) -> Option<VerifyCa> {
    if trusts_only_configured_ca::<DB>(hosts.iter().find(|host| DB::skips_hostname_check(host))?) {
        return Some(VerifyCa::IssuerOnly);
    }
    for host in hosts.iter_mut().filter(|host| DB::skips_hostname_check(host)) {
        *host = DB::with_hostname_check(host.clone());
    }
    Some(VerifyCa::WithHostname)
}

fn trusts_only_configured_ca<DB: SqlDriver>(options: &Options<DB>) -> bool {
    let ca = tls_file_paths::<DB>(options).ca.and_then(|path| canonicalize(path).ok());
    // Without these features, the application's sqlx may have built-in CAs, which no variable replaces.
    cfg!(any(feature = "postgres-tls", feature = "mysql-tls"))
        && var_os("SSL_CERT_DIR").is_none_or(|directories| directories.is_empty())
        && ca.is_some()
        && ca == var_os("SSL_CERT_FILE").and_then(|path| canonicalize(path).ok())
}

/// The note for a certificate that was rejected only because of the added check.
pub(super) fn hostname_note<DB: SqlDriver>() -> String {
    format!(
        "`verify-ca`, which naming a CA can imply, checks the hostname because the driver also trusts the system's \
         CAs. To connect by another address, {}. To trust only your CA, whatever the name, set `SSL_CERT_FILE` to the \
         file that you name as the CA, and unset `SSL_CERT_DIR`; that replaces the system's CAs for this process and \
         its children, and needs lockattr's Cargo feature `{}`. To skip verification, replace the URL's mode and CA \
         with `sslmode=no-verify`",
        DB::CERTIFICATE_NAME_ADVICE,
        DB::TLS_FEATURE
    )
}

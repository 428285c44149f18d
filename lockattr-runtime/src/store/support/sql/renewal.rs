//! Makes logins follow renewed TLS files. The driver would keep what it has read for its first handshake.

use std::io::ErrorKind;
use std::sync::Arc;

use sqlx::error::DatabaseError;
use sqlx::{ConnectOptions as _, Error};

use super::driver::{Options, SqlDriver};
use crate::store::support::file_size::reject_huge_file;
use crate::store::support::renewed_files::TlsFiles;
use crate::store::support::tls::{PemContents, TlsUrlSettings};

pub(super) fn tls_file_paths<DB: SqlDriver>(options: &Options<DB>) -> TlsUrlSettings {
    // The paths have no getters, and may come from the environment.
    let mut paths = TlsUrlSettings::default();
    for (name, value) in DB::anonymized(options).to_url_lossy().query_pairs() {
        if let Some(path) = value.strip_prefix("file: ") {
            paths.apply_if_tls_parameter(&name, path).ok();
        }
    }
    paths
}

/// A file that [`read_tls_files`] rejects is left to the driver, which would read it whole.
pub(crate) fn reject_huge_tls_files<DB: SqlDriver>(options: &Options<DB>) -> Result<(), String> {
    let TlsUrlSettings { ca, cert, key, .. } = tls_file_paths::<DB>(options);
    let mut paths = [ca, cert, key].into_iter().flatten();
    paths.try_for_each(|path| reject_huge_file(path.as_ref()).map_err(|why| format!("the TLS file {why}")))
}

/// Reads the files that `hosts` share, and gives the driver their contents, so that a later change can be recognized.
pub(super) fn read_tls_files<DB: SqlDriver>(hosts: &mut [Options<DB>]) -> TlsFiles {
    let files = TlsFiles::new(tls_file_paths::<DB>(&hosts[0]));
    if let Some(pem) = &files.initial {
        for host in hosts {
            *host = DB::with_pem(host.clone(), pem);
        }
    }
    files
}

/// Runs `log_in` with `options` and the current TLS files. It fails with `None` after a timeout.
pub(crate) async fn log_in<DB: SqlDriver, T, F: Future<Output = Result<T, Option<Error>>>>(
    files: &TlsFiles,
    options: &Options<DB>,
    log_in: impl Fn(Options<DB>) -> F,
) -> Result<T, Option<Error>> {
    let with_pem = |pem: Option<Arc<PemContents>>| match pem {
        Some(pem) => log_in(DB::with_pem(options.clone(), &pem)),
        None => log_in(options.clone()),
    };
    files.log_in(with_pem, |error| error.as_ref().is_some_and(may_be_handshake_error)).await
}

/// In TLS 1.3, a server rejects a client certificate after the handshake, and its alert may be lost in a reset.
fn may_be_handshake_error(error: &Error) -> bool {
    match error {
        Error::Io(error) => error.kind() != ErrorKind::ConnectionRefused,
        Error::Database(_) => is_rejected_login(error),
        _ => true,
    }
}

pub(super) fn is_rejected_login(error: &Error) -> bool {
    // The class of SQLSTATE codes for an invalid authorization.
    error.as_database_error().and_then(DatabaseError::code).is_some_and(|code| code.starts_with("28"))
}

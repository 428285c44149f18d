//! Classifies failures, and hides the driver's messages that may quote credentials.

use std::error::Error as StdError;
use std::time::Duration;

use kube_client::Error;
use kube_client::client::{AuthError, RustlsTlsError};
use kube_client::config::{Context, KubeconfigError, LoadDataError};

use crate::error::StoreError;

/// How long to wait before retrying after a 401 or 429 response that has no `Retry-After` header.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) const WITHHELD_CREDENTIALS: &str = "the kubeconfig's credentials are not sent to a remote `http:` server; if it needs \
                                               them, use `https:` in `server`";

/// How error messages refer to the selected cluster and user.
pub(super) struct ClusterAndUserDescriptions {
    pub(super) cluster: String,
    pub(super) user: String,
    /// Whether the user has credentials that are not sent, because the connection has no TLS.
    pub(super) withholds_credentials: bool,
}

impl ClusterAndUserDescriptions {
    pub(super) fn from_context(context: &Context) -> Self {
        Self {
            cluster: format!("the kubeconfig's cluster `{}`", context.cluster),
            user: format!("the kubeconfig's user `{}`", context.user.as_deref().unwrap_or_default()),
            withholds_credentials: false,
        }
    }

    pub(super) fn in_cluster() -> Self {
        Self {
            cluster: "the pod's cluster".to_owned(),
            user: "the pod's service account".to_owned(),
            withholds_credentials: false,
        }
    }
}

pub(super) fn status_error(status: u16, message: &str, withholds_credentials: bool) -> StoreError {
    let text = format!("the API server returned {status}: {message}");
    let denied = |advice| denial_error(&text, advice, withholds_credentials);
    match status {
        // Suggest a retry delay, because the server also returns 401 while its authenticator is unavailable.
        401 => denied("check the token or client certificate; if one inside the kubeconfig has expired, renew it, and restart this process")
            .not_retryable()
            .with_retry_after(DEFAULT_RETRY_AFTER),
        403 => denied("check the namespace's Role and quota").lasting(),
        400 | 404 | 405 | 413 | 415 | 422 => StoreError::refused(text).lasting(),
        410 => StoreError::refused(text),
        429 => StoreError::refused(
            "the API server is throttling this client (429); give it a FlowSchema with a higher priority, or wait longer",
        )
        .with_retry_after(DEFAULT_RETRY_AFTER),
        _ => StoreError::unknown(text),
    }
}

/// The error for a 403 response from a server that does not report itself as ready, and so may not have loaded its
/// Roles yet.
pub(super) fn server_not_ready_error(message: &str, withholds_credentials: bool) -> StoreError {
    let text = format!("the API server returned 403 and may still be starting: {message}");
    denial_error(&text, "if this persists, check the namespace's Role", withholds_credentials)
}

fn denial_error(text: &str, advice: &str, withholds_credentials: bool) -> StoreError {
    let advice = if withholds_credentials { WITHHELD_CREDENTIALS } else { advice };
    StoreError::refused(format!("{text}; {advice}"))
}

pub(super) fn kubeconfig_error_message(
    error: &KubeconfigError,
    ClusterAndUserDescriptions { cluster, user, .. }: &ClusterAndUserDescriptions,
) -> String {
    // Do not show the file's path, because the value may be a private key that was pasted into the wrong field.
    let unloadable = |entry: &str, field: &str, cause: &LoadDataError| match cause {
        LoadDataError::DecodeBase64(_) => format!("{entry}: `{field}-data` is not valid base64"),
        LoadDataError::ReadFile(cause, _) => format!("{entry}: cannot read the file in `{field}`: {cause}"),
        LoadDataError::NoBase64DataOrFile => format!("{entry}: `{field}` is missing"),
    };
    match error {
        KubeconfigError::LoadCertificateAuthority(cause) => {
            unloadable(cluster, "certificate-authority", cause)
        }
        KubeconfigError::LoadClientCertificate(cause) => unloadable(user, "client-certificate", cause),
        KubeconfigError::LoadClientKey(cause) => unloadable(user, "client-key", cause),
        error => format!("{error}; check the kubeconfig, or set `kubeconfig=` and `context=` in the URL"),
    }
}

fn tls_error_message(
    error: &RustlsTlsError,
    ClusterAndUserDescriptions { cluster, user, .. }: &ClusterAndUserDescriptions,
) -> String {
    match error {
        // `InvalidCertificate` here is about our client certificate, although the TLS library uses the same error for
        // the peer's.
        RustlsTlsError::InvalidPrivateKey(rustls::Error::InvalidCertificate(cause)) => {
            let cause = match format!("{cause:?}") {
                cause if cause.contains("UnsupportedCertVersion") => "it is not X.509 version 3".to_owned(),
                cause => cause,
            };
            format!(
                "{user}: the TLS library cannot use the client certificate: {cause}; reissue it, or use a token"
            )
        }
        RustlsTlsError::InvalidPrivateKey(rustls::Error::InconsistentKeys(_)) => {
            format!("{user}: the client key does not match the client certificate")
        }
        RustlsTlsError::InvalidPrivateKey(cause) => format!(
            "{user}: the TLS library cannot use the client key ({cause}); use P-256, P-384, Ed25519, or RSA with \
             2048 to 4096 bits"
        ),
        RustlsTlsError::InvalidIdentityPem(_)
        | RustlsTlsError::MissingCertificate
        | RustlsTlsError::MissingPrivateKey
        | RustlsTlsError::UnknownPrivateKeyFormat => format!(
            "{user}: `client-certificate` and `client-key` must hold only certificates and an unencrypted key, in PEM"
        ),
        RustlsTlsError::AddRootCertificate(cause) => {
            format!("{cluster}: the TLS library cannot use `certificate-authority`: {cause}")
        }
        RustlsTlsError::NoValidNativeRootCA(_) => {
            format!("{cluster}: the system has no root certificates; set `certificate-authority`")
        }
        RustlsTlsError::InvalidServerName(_) => format!("{cluster}: `tls-server-name` is not a host name"),
    }
}

pub(super) fn driver_error(error: &Error, entries: &ClusterAndUserDescriptions) -> StoreError {
    let ClusterAndUserDescriptions { cluster, user, .. } = entries;
    let causes = || std::iter::successors(Some(error as &dyn StdError), |&error| error.source());
    let cause = causes().last().map_or_default(ToString::to_string);
    let permanent = match error {
        _ if causes().any(<dyn StdError>::is::<AuthError>) => {
            return StoreError::refused(format!("{user}: `auth-provider` failed; run `kubectl` to see why"));
        }
        Error::InferKubeconfig(error) => kubeconfig_error_message(error, entries),
        Error::RustlsTls(error) => tls_error_message(error, entries),
        Error::ProxyProtocolDisabled { .. } | Error::ProxyProtocolUnsupported { .. } => {
            format!("{cluster}: `proxy-url` is not supported; use an `http:` proxy")
        }
        Error::Service(_) | Error::HyperError(_) if !cause.contains("invalid peer certificate") => {
            // The driver has no error variant for a failure to connect, so only its message shows that the request was
            // never sent.
            let is_unsent = error.to_string().contains("(Connect)");
            return if is_unsent { StoreError::refused(cause) } else { StoreError::unknown(cause) };
        }
        Error::Service(_) | Error::HyperError(_) => {
            format!("{cluster}: {cause}; check `server`, `tls-server-name` and `certificate-authority`")
        }
        _ => format!("{cause}; check the kubeconfig"),
    };
    StoreError::refused(permanent).not_retryable()
}

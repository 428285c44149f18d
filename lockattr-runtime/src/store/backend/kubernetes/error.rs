//! Classifies failures, and hides the driver's messages that may quote credentials.

use std::error::Error as StdError;
use std::time::Duration;

use kube_client::Error;
use kube_client::client::AuthError;
use kube_client::config::KubeconfigError;

use crate::error::StoreError;

/// For a response without `Retry-After`.
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) fn of_status(status: u16, message: &str) -> StoreError {
    let text = format!("the API server returned {status}: {message}");
    match status {
        // The server also returns this while its authenticator is unavailable.
        401 => StoreError::refused(format!("{text}; check the token or client certificate"))
            .not_retryable()
            .with_retry_after(RETRY_AFTER),
        403 => StoreError::refused(format!("{text}; check the namespace's Role and quota")).lasting(),
        400 | 404 | 405 | 413 | 415 | 422 => StoreError::refused(text).lasting(),
        410 => StoreError::refused(text),
        429 => StoreError::refused(
            "the API server is throttling this client (429); give it a FlowSchema with a higher priority, or wait longer",
        )
        .with_retry_after(RETRY_AFTER),
        _ => StoreError::unknown(text),
    }
}

/// A 403 from a server that does not report itself as ready.
pub(super) fn of_unready(message: &str) -> StoreError {
    StoreError::refused(format!(
        "the API server returned 403 and may still be starting: {message}; if this persists, check the namespace's Role"
    ))
}

pub(super) fn of_kubeconfig(error: KubeconfigError) -> String {
    match error {
        KubeconfigError::Parse(_) => "the kubeconfig is malformed; run `kubectl config view`".to_owned(),
        error => format!("{error}; check the kubeconfig, or set `kubeconfig=` and `context=` in the URL"),
    }
}

pub(super) fn of_driver(error: &Error) -> StoreError {
    let causes = || std::iter::successors(Some(error as &dyn StdError), |&error| error.source());
    let cause = causes().last().map(ToString::to_string).unwrap_or_default();
    let permanent = match (error, causes().find_map(|cause| cause.downcast_ref())) {
        (_, Some(error @ (AuthError::ReadTokenFile(..) | AuthError::AuthExecStart(_)))) => error.to_string(),
        (_, Some(AuthError::InvalidBearerToken(_))) => {
            "invalid token; remove any trailing newline".to_owned()
        }
        (_, Some(_)) => {
            return StoreError::refused("the credential plugin failed; run `kubectl` to see why");
        }
        (Error::ProxyProtocolDisabled { .. } | Error::ProxyProtocolUnsupported { .. }, _) => {
            "the kubeconfig's `proxy-url` is not supported; use an `http:` proxy".to_owned()
        }
        (Error::Service(_) | Error::HyperError(_), _) if !cause.contains("invalid peer certificate") => {
            // The driver exposes only as text that a request was never sent.
            let is_unsent = error.to_string().contains("(Connect)");
            return if is_unsent { StoreError::refused(cause) } else { StoreError::unknown(cause) };
        }
        _ => format!("{cause}; check the kubeconfig's server and certificates"),
    };
    StoreError::refused(permanent).not_retryable()
}

//! Classifies the errors of etcd and of the connection to it.
//!
//! Invariant: an error is reported as having had no effect only if the request was not sent, or if etcd rejected it.

use std::error::Error as _;
use std::io;

use etcd_client::Error;

use crate::error::StoreError;
use crate::store::support::tls;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailedRequestOutcome {
    /// This member cannot be reached, and was sent nothing.
    NotSent,
    /// etcd has rejected the request. Another member would do the same.
    Rejected,
    /// The request may have been applied.
    Unknown,
}

/// The gRPC codes with which etcd rejects a request: invalid argument, not found, permission denied, resource
/// exhausted, failed precondition, out of range, unimplemented, unauthenticated. The driver uses the same codes for
/// some broken connections; those statuses have a `source`, whereas etcd's have none.
const REJECTION_CODES: [i32; 8] = [3, 5, PERMISSION_DENIED, 8, 9, 11, UNIMPLEMENTED, 16];
const PERMISSION_DENIED: i32 = 7;
const UNIMPLEMENTED: i32 = 12;
/// etcd's message for an exceeded storage quota. etcd checks the quota before a write, and again while applying it. In
/// the second case it returns this error although the write took effect.
const DATABASE_FULL: &str = "etcdserver: mvcc: database space exceeded";
const THROTTLED: &str = "etcdserver: too many requests";

pub(super) fn classify(error: &Error) -> FailedRequestOutcome {
    match error {
        // Only a learner (a member that does not vote yet) returns this, so another member may succeed.
        Error::GRpcStatus(status) if status.message() == "etcdserver: rpc not supported for learner" => {
            FailedRequestOutcome::NotSent
        }
        Error::GRpcStatus(status) if status.message() == DATABASE_FULL => FailedRequestOutcome::Unknown,
        Error::GRpcStatus(status)
            if status.source().is_none() && REJECTION_CODES.contains(&(status.code() as i32)) =>
        {
            FailedRequestOutcome::Rejected
        }
        Error::GRpcStatus(status) if is_connect_error(status) => FailedRequestOutcome::NotSent,
        Error::TransportError(error) if is_connect_error(error) => FailedRequestOutcome::NotSent,
        Error::InvalidArgs(_) | Error::InvalidUri(_) | Error::InvalidMetadataValue(_) => {
            FailedRequestOutcome::Rejected
        }
        _ => FailedRequestOutcome::Unknown,
    }
}

/// Whether etcd rejected a request because users or roles have changed since the login, which invalidates JWT tokens.
pub(super) fn is_token_outdated(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message() == "etcdserver: revision of auth store is old")
}

/// Whether the member knows no leader, because of an election or because it is cut off from the majority.
pub(super) fn is_leaderless(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message() == "etcdserver: no leader")
}

pub(super) fn is_auth_disabled(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message() == "etcdserver: authentication is not enabled")
}

pub(super) fn is_login_required(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message() == "etcdserver: user name is empty")
}

/// Whether the error is a failure to connect, so that nothing was sent. A connection that broke later does not count,
/// since it may have carried the request.
fn is_connect_error(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| (**error).source());
    causes.any(|cause| {
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        matches!(kind, Some(io::ErrorKind::ConnectionRefused | io::ErrorKind::HostUnreachable))
            || cause.to_string().contains("connect error")
            || cause.to_string().contains("dns error")
    })
}

/// The user-facing message, with the root cause, which is the most informative.
pub(super) fn error_message(error: &Error) -> String {
    let text = unexplained_message(error);
    tls::explain_certificate_error(&text).unwrap_or(text)
}

fn unexplained_message(error: &Error) -> String {
    match error {
        Error::GRpcStatus(status) if status.message() == DATABASE_FULL => format!(
            "{DATABASE_FULL}; free it with `etcdctl compact`, `defrag` and `alarm disarm`, and start etcd with \
             `--auto-compaction-retention=1`, or `5m` for large semaphores and rate limits, which shortens the whole \
             cluster's history; if most keys are used once, also lower `Locker::retention`"
        ),
        Error::GRpcStatus(status) if is_denied(error) => format!(
            "{}; grant `readwrite` on the directory, and add `leading_slash=true` to the URL if the granted \
             prefix starts with `/`",
            status.message()
        ),
        Error::GRpcStatus(status) => {
            let last = std::iter::successors(status.source(), |error| (**error).source()).last();
            let cause = last.map_or_default(|cause| format!(": {cause}"));
            format!("{}{cause}", status.message())
        }
        Error::TransportError(error) => {
            let last = std::iter::successors(error.source(), |error| (**error).source()).last();
            last.map_or_else(|| error.to_string(), ToString::to_string)
        }
        error => error.to_string(),
    }
}

/// Whether the user lacks a permission. Expired logins have other codes.
pub(super) fn is_denied(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.source().is_none() && status.code() as i32 == PERMISSION_DENIED)
}

/// Whether retrying cannot help, because the login, a certificate or the kind of server is wrong. An expired token does
/// not count, since the driver replaces it.
pub(super) fn is_permanent(error: &Error) -> bool {
    match error {
        Error::InvalidArgs(_) | Error::InvalidUri(_) | Error::InvalidMetadataValue(_) => true,
        Error::GRpcStatus(status) if status.code() as i32 == UNIMPLEMENTED => true,
        // Login and certificate errors share their status codes with transient failures, so check the message.
        _ => {
            let text = unexplained_message(error);
            tls::explain_certificate_error(&text).is_some()
                || ["etcdserver: authentication", "etcdserver: user name", "certificate", "unknownca"]
                    .iter()
                    .any(|words| text.to_ascii_lowercase().contains(words))
        }
    }
}

pub(super) fn request_error(error: &Error) -> StoreError {
    match classify(error) {
        FailedRequestOutcome::Unknown => StoreError::unknown(error_message(error)),
        FailedRequestOutcome::Rejected if is_denied(error) => StoreError::refused(error_message(error)).lasting(),
        FailedRequestOutcome::Rejected if matches!(error, Error::GRpcStatus(status) if status.message() == THROTTLED) => {
            StoreError::refused(format!(
                "etcd is throttling requests ({THROTTLED}); check its load and disks"
            ))
            .with_retry_after(std::time::Duration::from_millis(250))
        }
        FailedRequestOutcome::NotSent | FailedRequestOutcome::Rejected => StoreError::refused(error_message(error)),
    }
    .not_retryable_if(is_permanent(error))
}

/// If the server closed the connection, adds a hint to check the TLS port and the client certificate. In TLS 1.3 the
/// server rejects a client certificate only after the handshake, and the driver often loses the alert that gives the
/// reason.
pub(super) fn with_tls_hint(error: StoreError) -> StoreError {
    let why = error.cause_message();
    if !error.is_retryable() || !["closed", "pipe", "reset"].iter().any(|word| why.contains(word)) {
        return error;
    }
    StoreError::refused(format!(
        "{why}; check that this is the TLS port, and whether it requires a client certificate in `cert=` and `key=`. If \
         yours has expired, renew it, and restart this process"
    ))
}

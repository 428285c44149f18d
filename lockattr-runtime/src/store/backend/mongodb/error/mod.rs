//! Turns driver errors into actionable messages, and decides whether the request may have had an effect.
//!
//! Invariant: no message shows a password, an owner or a key. The server's messages quote whole requests, so only its
//! error codes and their names are passed on.

mod selection;

use mongodb::bson::{Bson, Document};
use mongodb::error::{Error, ErrorKind, WriteFailure};

use self::selection::server_selection_error;
use crate::error::StoreError;

/// The actions on the collection that the store's user needs.
pub(super) const REQUIRED_PRIVILEGES: &str = "`find`, `insert`, `update` and `remove` on the collection";

const DUPLICATE_KEY: i32 = 11000;
const WRITE_CONFLICT: i32 = 112;
const INGRESS_RATE_LIMIT_EXCEEDED: i32 = 462;
/// Marks every kind of load shedding. An error for one document of a command has no labels.
const OVERLOADED_LABEL: &str = "SystemOverloadedError";
const BAD_VALUE: i32 = 2;
const UNAUTHORIZED: i32 = 13;
const NAMESPACE_NOT_FOUND: i32 = 26;
const INVALID_NAMESPACE: i32 = 73;
/// Atlas forbids some commands on its shared tiers with this code.
const ATLAS_ERROR: i32 = 8000;
const NOT_SUPPORTED_ON_VIEW: i32 = 166;
const NOT_SUPPORTED_ON_TIME_SERIES: i32 = 7_314_600;
const DOCUMENT_VALIDATION_FAILURE: i32 = 121;
const AUTHENTICATION_FAILED: i32 = 18;
/// The error codes which mean that the server is not the primary, or stepped down while processing the request.
const NOT_PRIMARY_CODES: [i32; 7] = [10107, 13435, 10058, 189, 11602, 11600, 91];
/// Errors that the server raises before it writes: invalid values, unknown commands and options, failed conversions.
const NO_EFFECT_CODES: [i32; 19] =
    [2, 9, 14, 17, 20, 26, 40, 59, 72, 73, 115, 168, 238, 241, 303, 323, 17276, 40324, 40415];

/// An error message which marks a failure as possibly caused by the election of a new primary, so that the same request
/// may succeed in a moment.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct PossibleElectionError(String);

/// Why authentication failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AuthFailure {
    /// The server rejected the user name and password.
    #[error("{BAD_PASSWORD_MESSAGE}")]
    Rejected,
    /// The connection is no longer authenticated, because the user was dropped or recreated. A new connection may work.
    #[error(
        "MongoDB requires authentication, but the URL has no user or the user was dropped; check the \
         credentials"
    )]
    LoggedOut,
    /// The user lacks a privilege, perhaps because a secrets manager has replaced it.
    #[error(
        "MongoDB denied permission; name the user's database in the URL, as in `/shop?authSource=admin`, or connect as a \
         user with {REQUIRED_PRIVILEGES}"
    )]
    Denied,
    /// The driver refused this user, but may accept the provider's next one.
    #[error(
        "the MongoDB driver accepts at most 100000 SCRAM iterations; lower the server's `scramSHA256IterationCount` \
         (`scramIterationCount` for SHA-1) and set the user's password again, or build with mongodb 3.9"
    )]
    TooManyIterations,
}

/// How the driver refuses a login, since 3.10.
const TOO_MANY_ITERATIONS: &str = "iteration count too high";

pub(super) fn auth_failure(error: &StoreError) -> Option<AuthFailure> {
    std::error::Error::source(error)?.downcast_ref().copied()
}

pub(super) fn is_caused_by_election(error: &StoreError) -> bool {
    std::error::Error::source(error).is_some_and(<dyn std::error::Error>::is::<PossibleElectionError>)
}

/// Whether a concurrent write won, so that this request had no effect.
pub(super) fn is_conflict(error: &Error) -> bool {
    matches!(error_code_and_name(error), Some((DUPLICATE_KEY | WRITE_CONFLICT, _)))
}

/// Whether the DNS lookup for a `mongodb+srv:` URL failed.
pub(super) fn is_dns_failure(error: &Error) -> bool {
    matches!(*error.kind, ErrorKind::DnsResolve { .. })
}

/// Whether the connection broke, in which case a retry on another connection may work.
pub(super) fn is_connection_broken(error: &Error) -> bool {
    matches!(*error.kind, ErrorKind::Io(_) | ErrorKind::ConnectionPoolCleared { .. })
}

pub(super) fn is_collection_missing(error: &Error) -> bool {
    matches!(error_code_and_name(error), Some((NAMESPACE_NOT_FOUND, _)))
}

/// Whether the user may not run the command, or the server does not know it.
pub(super) fn is_denied_or_unsupported(error: &Error) -> bool {
    error_code_and_name(error).is_some_and(|(code, _)| {
        matches!(code, UNAUTHORIZED | ATLAS_ERROR) || NO_EFFECT_CODES.contains(&code)
    }) && !is_logged_out(error)
}

fn is_logged_out(error: &Error) -> bool {
    matches!(&*error.kind, ErrorKind::Command(command) if command.message.ends_with("requires authentication"))
}

pub(super) fn request_error(error: &Error) -> StoreError {
    if let ErrorKind::Write(WriteFailure::WriteConcernError(concern)) = &*error.kind {
        return write_concern_error(concern.code, &concern.code_name);
    }
    if is_logged_out(error) {
        return StoreError::refused(AuthFailure::LoggedOut).not_retryable();
    }
    if let ErrorKind::Command(command) = &*error.kind
        && command.code == ATLAS_ERROR
    {
        return atlas_error(&command.message);
    }

    if matches!(&*error.kind, ErrorKind::Command(command) if command.code == BAD_VALUE && command.message.contains("journal"))
    {
        return StoreError::refused(
            "the MongoDB server has no journal, so a crash would lose held locks; start it without `--nojournal`, on the \
             storage engine WiredTiger",
        )
        .not_retryable();
    }

    // The driver also labels a failed handshake, which may be an outage.
    if matches!(*error.kind, ErrorKind::Command(_)) && error.contains_label(OVERLOADED_LABEL) {
        return throttled_error();
    }
    if let Some((code, code_name)) = error_code_and_name(error) {
        return server_error(code, code_name);
    }

    match &*error.kind {
        ErrorKind::Authentication { message, .. } if message.contains(TOO_MANY_ITERATIONS) => {
            StoreError::refused(AuthFailure::TooManyIterations).not_retryable()
        }
        ErrorKind::Authentication { .. } => StoreError::refused(AuthFailure::Rejected).not_retryable(),
        ErrorKind::ServerSelection { message, .. } => server_selection_error(message),
        // The outcome is unknown, because the driver also fails requests that were already sent with this error when it
        // marks the server as unreachable.
        ErrorKind::ConnectionPoolCleared { .. } => {
            StoreError::unknown("the connections to MongoDB broke; reconnecting")
        }
        ErrorKind::DnsResolve { .. } => {
            StoreError::refused("the MongoDB host name cannot be resolved by DNS")
        }
        ErrorKind::InvalidTlsConfig { .. } => StoreError::refused(
            "invalid MongoDB TLS configuration; check that the CA file is PEM, and that the client file \
             contains both the certificate and its unencrypted key",
        )
        .not_retryable(),
        ErrorKind::IncompatibleServer { .. } => {
            StoreError::refused("the MongoDB server is too old or too new for this driver").not_retryable()
        }
        ErrorKind::InvalidArgument { .. } => {
            StoreError::refused("the MongoDB driver rejected the client options").not_retryable()
        }
        ErrorKind::Shutdown => {
            StoreError::refused("the MongoDB client was shut down; create a new store").not_retryable()
        }
        ErrorKind::Io(error) => StoreError::unknown(format!(
            "the connection to MongoDB broke before the response arrived ({})",
            error.kind()
        )),
        _ => StoreError::unknown("invalid response from MongoDB"),
    }
}

/// The outcome is unknown, because the driver may have sent this request once before.
fn throttled_error() -> StoreError {
    StoreError::unknown("the MongoDB server is limiting the rate of requests")
        .with_retry_after(std::time::Duration::from_millis(100))
}

/// Atlas has one code for all its limits. Its message is not passed on, since it may quote the request.
fn atlas_error(message: &str) -> StoreError {
    if message.contains("space quota") {
        StoreError::refused("the Atlas cluster's storage quota is full; delete data, or choose a larger tier")
    } else if message.contains("cannot create a new collection") {
        StoreError::refused(
            "the Atlas cluster has reached its limit of collections; drop one, or choose a larger tier",
        )
    } else if message.contains("not allowed to do action") {
        server_error(UNAUTHORIZED, "")
    } else if message.contains("bad auth") {
        server_error(AUTHENTICATION_FAILED, "")
    } else {
        StoreError::unknown(
            "Atlas rejected the request (code 8000); check the cluster's alerts, and the limits of its tier",
        )
    }
}

fn write_concern_error(code: i32, code_name: &str) -> StoreError {
    // A primary that steps down stops waiting for the other members, however healthy they are.
    if NOT_PRIMARY_CODES.contains(&code) {
        return server_error(code, code_name);
    }

    StoreError::unknown(format!(
        "a majority of the MongoDB replica set did not acknowledge the write in time ({}); check that \
         enough data-bearing members are up, since an arbiter does not count",
        format_error_code(code_name, code)
    ))
}

/// Fails if the response to an `update` command leaves its outcome unknown. A document that the server definitely
/// rejected is not an error, so that it does not fail the requests for the other documents.
pub(super) fn check_update_outcome_is_known(response: &Document) -> Result<(), StoreError> {
    fn code(error: &Document) -> (i32, &str) {
        (error.get_i32("code").unwrap_or_default(), error.get_str("codeName").unwrap_or_default())
    }
    if let Ok((code, name)) = response.get_document("writeConcernError").map(code) {
        return Err(write_concern_error(code, name));
    }
    let errors = response.get_array("writeErrors").into_iter().flatten().filter_map(Bson::as_document);
    errors
        .map(code)
        .map(|(code, name)| server_error(code, name))
        .find(StoreError::is_unknown)
        .map_or(Ok(()), Err)
}

/// If `error` was caused by an election, returns a copy that `is_caused_by_election` still recognizes.
pub(super) fn clone_election_error(error: &StoreError) -> Option<StoreError> {
    let why = PossibleElectionError(
        std::error::Error::source(error)?.downcast_ref::<PossibleElectionError>()?.0.clone(),
    );
    Some(if error.is_unknown() { StoreError::unknown(why) } else { StoreError::refused(why) })
}

/// Marks the outcome as unknown, for a command that failed after an earlier command of the same request had written. An
/// error caused by an election stays recognizable as such, so that the request is still retried.
pub(super) fn into_unknown_keeping_election_cause(error: StoreError) -> StoreError {
    match std::error::Error::source(&error).and_then(|why| why.downcast_ref()) {
        Some(PossibleElectionError(why)) => StoreError::unknown(PossibleElectionError(why.clone())),
        None => into_unknown_outcome(error),
    }
}

const BAD_PASSWORD_MESSAGE: &str = "MongoDB rejected the user name and password; check them, and set `authSource=` if \
                        the user belongs to another database";

fn server_error(code: i32, code_name: &str) -> StoreError {
    if NOT_PRIMARY_CODES.contains(&code) {
        // The outcome is unknown: the driver may already have sent the request to the previous primary, and lost the
        // response.
        return StoreError::unknown(PossibleElectionError(
            "the MongoDB server is not the primary; unless an election is in progress, list all members \
             in the URL and remove `directConnection`"
                .to_owned(),
        ));
    }

    match code {
        UNAUTHORIZED => StoreError::refused(AuthFailure::Denied).lasting(),
        AUTHENTICATION_FAILED => StoreError::refused(AuthFailure::Rejected).not_retryable(),
        NOT_SUPPORTED_ON_VIEW | NOT_SUPPORTED_ON_TIME_SERIES | DOCUMENT_VALIDATION_FAILURE => {
            StoreError::refused(format!(
                "the MongoDB collection is a view or a time series, or has a validator ({}); use a dedicated \
             collection",
                format_error_code(code_name, code)
            ))
            .not_retryable()
        }
        INVALID_NAMESPACE => StoreError::refused(
            "MongoDB rejects the name of the database or collection; a database's name has no dot or space, and \
             `lockattr_collection=` names the collection",
        )
        .not_retryable(),
        INGRESS_RATE_LIMIT_EXCEEDED => throttled_error(),
        DUPLICATE_KEY | WRITE_CONFLICT => StoreError::refused(
            "every attempt hit a write conflict; if this persists, remove any collation or unique index \
             from the MongoDB collection",
        ),
        _ if NO_EFFECT_CODES.contains(&code) => StoreError::refused(format!(
            "the server does not support a required operation ({}); use MongoDB 4.4 or later, or a \
             service with pipeline updates and `$$NOW`",
            format_error_code(code_name, code)
        ))
        .not_retryable(),
        _ => {
            StoreError::unknown(format!("the MongoDB server failed: {}", format_error_code(code_name, code)))
        }
    }
}

fn error_code_and_name(error: &Error) -> Option<(i32, &str)> {
    match &*error.kind {
        ErrorKind::Command(command) => Some((command.code, &command.code_name)),
        ErrorKind::Write(WriteFailure::WriteError(write)) => {
            Some((write.code, write.code_name.as_deref().unwrap_or_default()))
        }
        _ => None,
    }
}

/// Formats an error code. Its name is included only if it is a single word, since anything else may quote the request.
fn format_error_code(code_name: &str, code: i32) -> String {
    if !code_name.is_empty()
        && code_name.len() < 64
        && code_name.bytes().all(|byte| byte.is_ascii_alphanumeric())
    {
        return format!("{code_name}, code {code}");
    }
    format!("code {code}")
}

/// Marks the outcome as unknown, because an earlier attempt may have had an effect.
pub(super) fn into_unknown_outcome(error: StoreError) -> StoreError {
    match std::error::Error::source(&error) {
        Some(why) if !error.is_unknown() => StoreError::unknown(why.to_string()).with_retry_policy_of(&error),
        _ => error,
    }
}

/// Converts the error of a read-only request, which cannot have had an effect.
pub(super) fn read_only_request_error(error: &Error) -> StoreError {
    let failed = request_error(error);
    match std::error::Error::source(&failed) {
        Some(why) if failed.is_unknown() => match why.downcast_ref() {
            Some(PossibleElectionError(why)) => StoreError::refused(PossibleElectionError(why.clone())),
            None => StoreError::refused(why.to_string()).with_retry_policy_of(&failed),
        },
        _ => failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limiter_is_throttling() {
        let error = server_error(462, "IngressRequestRateLimitExceeded");
        assert!(error.is_retryable() && error.retry_after().is_some(), "{error:?}");
    }
}

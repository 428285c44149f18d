//! What differs between SQL servers, and how a request to one fails.

use std::io::ErrorKind;

use sqlx::Database;
use sqlx::error::DatabaseError;

use crate::error::StoreError;
use crate::store::support::batch::Response;

pub(crate) type Options<DB> = <<DB as Database>::Connection as sqlx::Connection>::Options;

/// What differs between the servers.
pub(crate) trait Server: Database + Sized {
    /// The server's name in errors.
    const PRODUCT: &'static str;
    /// The first statements on a new connection.
    const GREETING: Option<&'static str>;
    /// Returns a row for each session whose commit has been waiting for five seconds or more.
    const STUCK_COMMITS: &'static str;

    /// Whether the connection can be used although the server refused the last part of the greeting.
    fn is_greeted(refusal: &dyn DatabaseError) -> bool;

    /// Changes settings that the store does not want.
    fn adapt(options: Options<Self>) -> Options<Self>;

    /// Sets the password and, if there is one, the user.
    fn log_in(options: Options<Self>, user: Option<&str>, password: &str) -> Options<Self>;

    /// Explains why no connection could be made.
    fn of_connecting(error: &sqlx::Error) -> String;

    /// Whether this response to a new connection will repeat until the client or the server is reconfigured.
    fn rejects_login(error: &dyn DatabaseError) -> bool;

    /// Whether the connection should not be used again after this answer.
    fn ends(error: &dyn DatabaseError) -> bool;
}

/// How a request failed.
#[derive(Debug)]
pub(crate) enum Failed {
    /// The request was not sent.
    Before(String),
    /// The request was not sent, because the login or the connection settings are wrong.
    Misconfigured(String),
    /// The server or the connection reported an error.
    Said(sqlx::Error),
    /// No answer came.
    Silent,
}

impl Failed {
    pub(super) fn of_connecting<DB: Server>(error: &sqlx::Error) -> Self {
        let mut why = DB::of_connecting(error);
        let is_permanent = match error {
            sqlx::Error::Database(error) => DB::rejects_login(&**error),
            sqlx::Error::Io(error) => {
                why = format!("the {} server cannot be reached: {why}", DB::PRODUCT);
                // rustls reports a failed handshake as `InvalidData`.
                matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::PermissionDenied)
            }
            // A proxy whose server is down can cause other protocol errors, by closing the connection.
            sqlx::Error::Protocol(message) => message.contains("authentication"),
            error => matches!(error, sqlx::Error::Tls(_) | sqlx::Error::Configuration(_)),
        };
        if is_permanent { Self::Misconfigured(why) } else { Self::Before(why) }
    }

    /// The server's error, if the server reported one.
    pub(crate) fn database_error(&self) -> Option<&dyn DatabaseError> {
        let Self::Said(error) = self else { return None };
        error.as_database_error()
    }

    /// A batch that the server has rejected skips all its requests, because one key may be the cause.
    pub(crate) fn of_batch(self, explain: impl FnOnce(Self) -> StoreError) -> Response {
        let is_from_server = self.database_error().is_some();
        let error = explain(self);
        if is_from_server && !error.is_unknown() { Ok(Vec::new()) } else { Err(error) }
    }

    /// Returns the server's error. If the server reported none, fails with what that means for the request.
    pub(crate) fn said<DB: Server>(self) -> Result<Box<dyn DatabaseError>, StoreError> {
        let server = format!("the {} server", DB::PRODUCT);
        Err(match self {
            Self::Said(sqlx::Error::Database(said)) => return Ok(said),
            Self::Said(sqlx::Error::Io(_)) => {
                StoreError::unknown(format!("the connection to {server} broke before its answer came"))
            }
            Self::Said(_) => StoreError::unknown(format!("{server}'s answer cannot be read")),
            Self::Before(why) => StoreError::refused(why),
            Self::Misconfigured(why) => StoreError::refused(why).not_retryable(),
            Self::Silent => StoreError::unknown(format!("{server} did not answer within ten seconds")),
        })
    }
}

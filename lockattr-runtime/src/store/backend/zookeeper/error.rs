//! Classifies the errors of ZooKeeper and of the connection to it.
//!
//! Invariant: an error is reported as having had no effect only if the request was not sent, or if ZooKeeper rejected
//! it.

use zookeeper_client::{Error, MultiWriteError};

use crate::error::StoreError;

/// Whether the request may have been applied although its response is missing.
pub(super) fn is_outcome_unknown(error: &Error) -> bool {
    matches!(
        error,
        Error::ConnectionLoss
            | Error::Custom(_)
            | Error::Timeout
            | Error::UnexpectedError(_)
            | Error::UnexpectedErrorCode(_)
            // The driver also returns the next two errors for requests that it has already sent.
            | Error::SessionExpired
            | Error::ClientClosed
            | Error::UnmarshalError { .. }
    )
}

pub(super) fn request_error(error: &Error) -> StoreError {
    match error {
        Error::NoAuth => StoreError::refused(
            "ZooKeeper denied permission; check the user and password, and that the ACLs of the root and its \
             descendants allow `read`, `write`, `create` and `delete`. A digest ACL includes the password, so add a \
             new password with `setAcl -R` before using it",
        )
        .lasting(),
        Error::AuthFailed | Error::InvalidAcl | Error::Unimplemented | Error::BadArguments(_) => {
            StoreError::refused(error.clone()).not_retryable()
        }
        error if is_outcome_unknown(error) => StoreError::unknown(error.clone()),
        error => StoreError::refused(error.clone()),
    }
}

/// Why ZooKeeper rejected a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    /// A record in the same directory znode was removed since the key was read. It may be that of another key.
    DirectoryChanged,
    /// A znode that the write needs is missing, perhaps the directory.
    NodeMissing,
    /// The record or its marker has changed since it was read.
    RecordChanged,
}

pub(super) fn classify_conflict(error: MultiWriteError) -> Result<Conflict, StoreError> {
    match error {
        MultiWriteError::OperationFailed { index: 0, source: Error::BadVersion } => {
            Ok(Conflict::DirectoryChanged)
        }
        MultiWriteError::OperationFailed { source: Error::NoNode, .. } => Ok(Conflict::NodeMissing),
        MultiWriteError::OperationFailed { source: Error::BadVersion | Error::NodeExists, .. } => {
            Ok(Conflict::RecordChanged)
        }
        error => Err(request_error(&error.into())),
    }
}

//! Calls that go on without the lock when it is in use.
//!
//! Invariant: a call that is left out because the body around it holds the lock is told about in the log. It is left
//! out each time it is made there, and its caller sees no error.

use std::collections::BTreeSet;
use std::panic::Location;

use crate::error::LockError;
use crate::observe;
use crate::rt::fork::OfProcess;
use crate::rt::sync::Mutex;

/// The places in the source code that were told about.
static TOLD: OfProcess<Mutex<BTreeSet<&'static Location<'static>>>> = OfProcess::new();

/// Whether `error` says that the lock is in use, for a caller that then goes on without it.
pub(crate) fn is_taken(error: &LockError) -> bool {
    if let LockError::WouldDeadlock { place, .. } = error
        && TOLD.get().lock().insert(place)
    {
        observe::left_out(error);
    }
    error.is_busy()
}

/// `None` in place of an error that says that the lock is in use.
pub(crate) fn unless_taken<T>(result: Result<T, LockError>) -> Result<Option<T>, LockError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if is_taken(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

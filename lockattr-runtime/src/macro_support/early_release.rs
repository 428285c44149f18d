//! Warns, once per function, that its work may outlive its lock. A compiler warning would break builds that deny them.

use std::sync::atomic::{AtomicBool, Ordering};

/// For a function that borrows its caller's transaction, or returns one.
pub fn warn_of_open_transaction(has_warned: &AtomicBool, function: &str) {
    if !has_warned.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            function,
            "the lock is released before the caller commits this function's transaction, so updates can be lost; lock \
             the function that commits or, in async code, add `release = unit` and run the transaction in `lockattr::unit`. If this \
             is intended, add `release = awaited`"
        );
    }
}

/// For a function that returns a stream or a future.
pub fn warn_of_returned_stream(has_warned: &AtomicBool, function: &str) {
    if !has_warned.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            function,
            "the lock is released before the returned stream or future runs; remove the attribute, and move a `Guard` \
             into it. If this is intended, add `release = awaited`"
        );
    }
}

//! The failure of a body that the library runs in a loop.

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Poll;

pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// Calls `poll`, and turns a panic into an error that names the `subject`.
pub(super) fn catch_panic<T>(subject: &str, poll: impl FnOnce() -> Poll<T>) -> Poll<Result<T, BoxError>> {
    catch_unwind(AssertUnwindSafe(|| poll().map(Ok))).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or(panic.downcast_ref().copied()).unwrap_or("no message");
        Poll::Ready(Err(format!("the {subject} panicked: {message}").into()))
    })
}

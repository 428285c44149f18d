//! A future that is `Sync` even if the inner future is not.
//!
//! Invariant: the inner future is only accessed through `&mut`, so no two threads ever share it.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::rt::sync::Mutex;

/// A boxed future that is `Sync` even if `F` is not. It wraps the locker's futures, so that a locked function's future
/// is `Sync` whenever its body is, and does not grow by their size.
pub(super) struct SyncWrapper<F>(Mutex<Pin<Box<F>>>);

impl<F: Future> SyncWrapper<F> {
    pub(super) fn new(future: F) -> Self {
        Self(Mutex::new(Box::pin(future)))
    }
}

impl<F: Future> Future for SyncWrapper<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        // The mutex is never locked. It only makes the type `Sync`.
        self.0.get_mut().as_mut().poll(cx)
    }
}

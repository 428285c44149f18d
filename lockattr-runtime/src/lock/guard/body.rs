//! The future that polls a body under its guard.
//!
//! Invariant: it is dropped before the body, so that guards inside the body can tell that they were cut off.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use super::Guard;
use crate::error::LockError;
use crate::options::OnCancel;

/// Polls a body under its lock. Returns [`LockError::Lost`] if a loss cancels the body.
pub struct Body<'a, F> {
    guard: &'a mut Guard,
    body: Pin<&'a mut F>,
}

impl Guard {
    pub(crate) fn run_body<'a, F: Future>(&'a mut self, body: Pin<&'a mut F>) -> Body<'a, F> {
        Body { guard: self, body }
    }

    /// Call this before the body is dropped.
    pub(super) fn mark_if_cut_off(&self) {
        self.frame.is_cut_off.set(self.frame.is_suspended.get() && self.on_cancel != OnCancel::Release);
    }
}

impl<F: Future> Future for Body<'_, F> {
    type Output = Result<F::Output, LockError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        this.guard.poll_body(this.body.as_mut(), cx)
    }
}

impl<F> Drop for Body<'_, F> {
    fn drop(&mut self) {
        self.guard.mark_if_cut_off();
    }
}

impl<F> fmt::Debug for Body<'_, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Body").field("guard", &self.guard).finish_non_exhaustive()
    }
}

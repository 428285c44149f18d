//! The releaser, which owns every lease in the `Releasing` stage. It sends releases until the store can no longer have
//! anything for the lease's owner.
//!
//! `pending` is what it receives, `request` sends one release, and `background` decides whether to send another.
//! `settle` delays the first if the body was cut off.
//!
//! Invariants: a release does not depend on the caller's future, runtime or deadline. It is sent after renewal has
//! stopped and the body has been dropped.

mod background;
mod pending;
mod request;
mod settle;

use std::sync::Arc;

pub(super) use self::background::release_until_clear;
pub(crate) use self::pending::PendingRelease;
pub(crate) use self::request::RELEASE_TIMEOUT;
use super::inner::LockerInner;
use crate::error::StoreError;
use crate::lease::Released;

/// Hands `pending` to the keeper. Never blocks.
pub(crate) fn release_in_background(inner: &Arc<LockerInner>, pending: PendingRelease) {
    super::exit::move_exit_hook_forward_once();
    inner.env.spawn(Box::pin(release_until_clear(Arc::clone(inner), pending)));
}

/// Lets the task that ended a lease send its first release, and see the response. Whatever remains to be done when this
/// is dropped continues in the background.
pub(crate) struct ReleaseOnDrop {
    inner: Arc<LockerInner>,
    /// Only `drop` takes it out.
    pending: Option<PendingRelease>,
}

impl ReleaseOnDrop {
    pub(crate) fn new(inner: &Arc<LockerInner>, pending: PendingRelease) -> Self {
        Self { inner: Arc::clone(inner), pending: Some(pending) }
    }

    /// Sends one release from the current task.
    pub(crate) async fn send(&mut self) -> Result<Released, StoreError> {
        let Some(pending) = &mut self.pending else { return Ok(Released::NotHeld) };
        request::send_release(&self.inner, pending).await
    }
}

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        if let Some(pending) = self.pending.take_if(|pending| !pending.outstanding.is_clear())
            && !self.inner.env.is_forked()
        {
            release_in_background(&self.inner, pending);
        }
    }
}

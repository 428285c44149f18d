//! Diagnostic details that a store attaches to a response.
//!
//! Invariant: a remark never decides who gets a key. `WindowUsed` only ends a wait that could not succeed.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Holder, Lease};

/// Diagnostic context for errors and logs that a store can attach with [`Lease::remark`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Remark {
    /// The key was granted after this holder's lease expired without being released.
    TakenOver(Arc<Holder>),
    /// The key is free, but its [`Lease::once_per`] window is used. Contains the last holder, if known.
    WindowUsed(Option<Arc<Holder>>),
}

/// Holds the latest remark that a store has attached to a `Lease`. Clones of the lease share the same remark.
#[derive(Clone, Default)]
pub(crate) struct RemarkSlot(Arc<Mutex<Option<Remark>>>);

impl RemarkSlot {
    fn lock(&self) -> MutexGuard<'_, Option<Remark>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for RemarkSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lock().fmt(f)
    }
}

/// Remarks are ignored when requests are compared.
impl PartialEq for RemarkSlot {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RemarkSlot {}

impl Lease {
    /// Attaches diagnostic context to the response, replacing any earlier remark.
    pub fn remark(&self, remark: Remark) {
        *self.remarks.lock() = Some(remark);
    }

    /// Removes and returns the latest remark, if any.
    #[must_use = "this call removes the remark"]
    pub fn take_remark(&self) -> Option<Remark> {
        self.remarks.lock().take()
    }

    pub(crate) fn has_window_used_remark(&self) -> bool {
        matches!(*self.remarks.lock(), Some(Remark::WindowUsed(_)))
    }
}

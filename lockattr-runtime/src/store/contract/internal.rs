//! What a built-in store tells a locker beyond the public contract.

use std::path::PathBuf;
use std::sync::Arc;

use super::ServerMonitor;

/// What a store tells a locker about takeover, its audit and its server. Not part of the public API.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct InternalInfo {
    /// Identifies the store in journals, if its `location` can differ between processes that share its locks.
    pub(crate) stable_location: Option<String>,
    /// The store's own directory for journals. `None` if it has none, or its options turn takeover off.
    pub(crate) directory: Option<PathBuf>,
    /// Whether the store's options turn takeover on.
    pub(crate) is_requested: bool,
    /// Whether `Locker::new` audits the store: a built-in one, or a wrapper that forwards this.
    pub(crate) is_auditable: bool,
    /// `None` if the store has no grace period.
    pub monitor: Option<Arc<dyn ServerMonitor>>,
}

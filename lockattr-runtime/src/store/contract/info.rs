//! What a store says about itself.

use std::time::Duration;

use super::{InternalInfo, TtlRange};
use crate::lease::DEFAULT_RETENTION;

/// The result of [`Store::info`](super::Store::info). Only `location` may change while the store is open.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// let mut info = lockattr::store::custom::StoreInfo::new("consul");
/// info.default_prefix = "lockattr/";
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoreInfo {
    /// The store's name in errors, spans and metrics, as one lowercase word.
    pub name: &'static str,
    /// Where the locks are stored, such as `postgres://db:5432/app (table public.lockattr_lock)`. It has the values in
    /// effect, including defaults, and never credentials.
    pub location: Option<String>,
    /// The key prefix to use unless the locker sets one. Empty by default.
    pub default_prefix: &'static str,
    /// The supported TTLs. A shorter one is rejected, and a longer one is clamped.
    pub ttl_range: TtlRange,
    /// The default for [`Locker::retention`](crate::Locker::retention). Seven days by default.
    pub retention: Duration,
    #[doc(hidden)]
    pub internal: InternalInfo,
}

impl StoreInfo {
    /// Describes a store with this name, no location and the defaults.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            location: None,
            default_prefix: "",
            ttl_range: TtlRange::default(),
            retention: DEFAULT_RETENTION,
            internal: InternalInfo::default(),
        }
    }
}

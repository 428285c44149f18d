//! The transactions of the application that pin a hold's leases.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::HeldState;
use crate::error::StoreError;
use crate::lease::Lease;
use crate::rt::future::BoxFuture;
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// Queries the store for whether a transaction of the application still pins these leases.
pub(crate) type PinCheck =
    Arc<dyn Fn(Arc<[Lease]>) -> BoxFuture<'static, Result<bool, StoreError>> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Pins {
    /// Set if a transaction may have pinned the lease, which must then not be handed off.
    pub(crate) may_exist: AtomicBool,
    check: Mutex<Option<PinCheck>>,
}

impl HeldState {
    /// Records that a transaction of the application has pinned the lease. If `is_certain` is false, the application
    /// only has the statement that pins it, and may execute that at any time.
    #[cfg(any(test, feature = "mysql", feature = "postgres", feature = "sqlite-system"))]
    pub(crate) fn record_pin_or_possible_pin(&self, pin_check: PinCheck, is_certain: bool) {
        *self.pins.check.lock() = Some(pin_check);
        let now = self.env.now();
        self.update_validity(|validity| {
            if is_certain { validity.on_pinned(now) } else { validity.record_possible_pin() }
        });
    }

    /// Whether the application has pinned the lease, or has the statement that does.
    pub(crate) fn was_pinned(&self) -> bool {
        self.pins.check.lock().is_some()
    }

    /// Queries whether a transaction still pins the lease. `None` if it was never pinned.
    pub(crate) fn query_still_pinned(&self) -> Option<BoxFuture<'static, Result<bool, StoreError>>> {
        let pin_check = self.pins.check.lock().clone()?;
        Some(pin_check(Arc::clone(&self.leases)))
    }

    /// Until when the body of a lost lock may continue because a pin still excludes other holders. `None` once that
    /// time has passed.
    pub(crate) fn pin_defers_cancellation_until(&self) -> Option<Moment> {
        let now = self.env.now();
        self.validity().pin_defers_cancellation_until().filter(|until| now < *until)
    }
}

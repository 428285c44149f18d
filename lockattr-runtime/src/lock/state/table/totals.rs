//! Running totals over a locker's held leases.

use super::LeaseEntry;
use crate::lock::state::limiter::{self, RatePerHour};

#[derive(Default)]
pub(super) struct HeldLeaseTotals {
    pub(super) locks: usize,
    pub(super) keys: usize,
    pub(super) renewal_rate: RatePerHour,
}

impl HeldLeaseTotals {
    pub(super) fn add(&mut self, entry: &LeaseEntry) {
        if entry.hold().is_some() {
            self.locks += 1;
            self.keys += entry.leases.len();
            self.renewal_rate += limiter::renewal_rate(&entry.leases);
        }
    }

    pub(super) fn remove(&mut self, entry: &LeaseEntry) {
        if entry.hold().is_some() {
            self.locks -= 1;
            self.keys -= entry.leases.len();
            self.renewal_rate -= limiter::renewal_rate(&entry.leases);
        }
    }
}

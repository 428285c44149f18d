//! Running totals over a locker's leases.

use super::{LeaseEntry, LeaseStage};
use crate::lock::state::limiter::{self, RatePerHour};

#[derive(Default)]
pub(super) struct LeaseTotals {
    pub(super) held_locks: usize,
    pub(super) held_keys: usize,
    pub(super) renewal_rate: RatePerHour,
    pub(super) detached: usize,
}

impl LeaseTotals {
    pub(super) fn add(&mut self, entry: &LeaseEntry) {
        self.detached += usize::from(matches!(entry.stage, LeaseStage::Detached));
        if entry.hold().is_some() {
            self.held_locks += 1;
            self.held_keys += entry.leases.len();
            self.renewal_rate += limiter::renewal_rate(&entry.leases);
        }
    }

    pub(super) fn remove(&mut self, entry: &LeaseEntry) {
        self.detached -= usize::from(matches!(entry.stage, LeaseStage::Detached));
        if entry.hold().is_some() {
            self.held_locks -= 1;
            self.held_keys -= entry.leases.len();
            self.renewal_rate -= limiter::renewal_rate(&entry.leases);
        }
    }
}

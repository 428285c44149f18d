//! Running totals over a locker's held leases.

use super::Entry;
use crate::lock::state::flow::{self, Rate};

#[derive(Default)]
pub(super) struct Totals {
    pub(super) locks: usize,
    pub(super) keys: usize,
    pub(super) demand: Rate,
}

impl Totals {
    pub(super) fn add(&mut self, entry: &Entry) {
        if entry.hold().is_some() {
            self.locks += 1;
            self.keys += entry.leases.len();
            self.demand += flow::demand(&entry.leases);
        }
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        if entry.hold().is_some() {
            self.locks -= 1;
            self.keys -= entry.leases.len();
            self.demand -= flow::demand(&entry.leases);
        }
    }
}

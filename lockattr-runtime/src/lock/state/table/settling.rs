//! The leases whose release is delayed, because their body was cut off.

use std::sync::Arc;

use super::{LeaseStage, LeaseTable};
use crate::held::HeldState;
use crate::lease::Owner;
use crate::time::Moment;

impl LeaseTable {
    /// When the release of `owner` is due, or `None` if its lease is not settling.
    pub(crate) fn settles_until(&self, owner: &Owner) -> Option<Moment> {
        self.releasing_hold(owner)?.settles_until()
    }

    /// Makes the releases of `owners` due no later than `until`.
    pub(crate) fn end_settling_by(&self, owners: &[Owner], until: Moment) {
        let holds = owners.iter().filter_map(|owner| self.releasing_hold(owner));
        holds.for_each(|hold| hold.end_settling_by(until));
        self.settling_shortened.notify_waiters();
    }

    fn releasing_hold(&self, owner: &Owner) -> Option<Arc<HeldState>> {
        match &self.table().entries.get(owner)?.stage {
            LeaseStage::Releasing(hold, _) => hold.clone(),
            _ => None,
        }
    }
}

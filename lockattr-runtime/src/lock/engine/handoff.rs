//! The end of a lock: its lease passes to the next task of this process without a request to the store, or goes back.
//!
//! Invariants: a task starts under the lease only after the lock before it was closed. Passing a lease on does not
//! extend it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::claim::Claim;
use super::shared::Shared;
use crate::held::validity::Standing;
use crate::held::{Grant, HeldState};
use crate::lock::state::queue::HandoffRequirements;
use crate::observe;
use crate::store::contract::Feature;

/// Ends `hold`, whose last guard is gone. Returns the lease to give back, unless the next task of this process gets it.
pub(crate) fn end(shared: &Arc<Shared>, hold: &Arc<HeldState>) -> Option<Claim> {
    let (now, lease) = (shared.env.now(), &hold.leases[0]);
    if let Some(grant) = next(shared, hold) {
        shared.leases.leave_to_next(hold, grant, now);
        let requirements = HandoffRequirements { ttl: lease.ttl, lock_delay: lease.lock_delay };
        if shared.queue.hand_off(&lease.key, requirements, lease.owner) {
            observe::passed_on(hold.locked(), shared.store.name(), hold.held_for());
            return None;
        }
    }
    if let Some(relay) = hold.relay {
        shared.queue.record_relay(&lease.key, now.since(relay.since));
    }
    shared.store_queue.released(&hold.leases, now.since(hold.entered()));
    let is_too_early = hold.min_hold().is_some_and(|least| now < hold.entered() + least);
    if is_too_early && !shared.store.supports(Feature::Keep) {
        hold.leave_to_keeper();
    } else {
        hold.close();
    }
    let has_ended = hold.last_standing() != Standing::Held;
    if has_ended && !shared.leases.send_back(lease.owner) {
        // It was offered to the next task above, for so long that it was given back.
        return None;
    }
    Some(Claim::of_ended(shared, hold))
}

/// Closes `hold`, and returns what the next task would begin with. `None` if the lease has to go back in any case.
fn next(shared: &Shared, hold: &HeldState) -> Option<Grant> {
    let may_pass = hold.min_hold().is_none() && !hold.pinned.load(Ordering::Acquire) && !shared.is_closing();
    let now = shared.env.now();
    let relay = hold.relay.filter(|_| may_pass)?.next(&hold.leases[0].key, now, &shared.others)?;
    let term = hold.step(|term| term.clone());
    // A renewal under way must end before any other request about the lease is sent.
    let is_quiet = hold.close() == Standing::Held && hold.renewing.try_lock().is_ok();
    (is_quiet && term.is_fresh(now)).then(|| Grant { tokens: vec![relay.token], term, relay: Some(relay) })
}

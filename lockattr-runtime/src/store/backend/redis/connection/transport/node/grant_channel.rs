//! The channel on which a process receives its queue grants, and the owners that may get one.
//!
//! Processes that are restored from one snapshot start with the same channel. Each takes a new one when it reconnects,
//! unless a request of its own may still be queued, as its first one is if that was sent on the dead connection.
//!
//! Invariant: only a grant to an owner of this process is used or released, even if others share the channel.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::time::Duration;

use crate::lease::{Owner, random_uuid};
use crate::rt::hash::OwnerHasher;
use crate::store::backend::redis::codec::DEFAULT_PREFIX;
use crate::time::Moment;

/// How late a request may reach the server. The grant to an even later one is left to expire.
const MAX_REQUEST_DELAY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct GrantChannel {
    pub(crate) name: Arc<str>,
    queued: HashMap<Owner, Queued, BuildHasherDefault<OwnerHasher>>,
}

/// An owner that the server's queue may have.
#[derive(Default)]
struct Queued {
    until: Moment,
    /// Each of these requests may still arrive, and enqueue the owner again.
    unanswered: u32,
}

impl GrantChannel {
    /// Records a request that may enqueue `owner` for `stays`. Call it before the request is sent.
    pub(crate) fn on_request(&mut self, owner: Owner, stays: Duration, now: Moment) {
        let queued = self.queued.entry(owner).or_default();
        queued.until = queued.until.max(now + stays + MAX_REQUEST_DELAY);
        queued.unanswered += 1;
    }

    pub(crate) fn on_response(&mut self, owner: Owner, is_queued: bool) {
        if let Some(queued) = self.queued.get_mut(&owner) {
            queued.unanswered = queued.unanswered.saturating_sub(1);
        }
        if !is_queued {
            self.on_dequeued(owner);
        }
    }

    /// Records that `owner` has left the queue, as by a grant. Returns whether it is one of this process.
    pub(super) fn on_dequeued(&mut self, owner: Owner) -> bool {
        let Some(queued) = self.queued.get(&owner) else { return false };
        if queued.unanswered == 0 {
            self.queued.remove(&owner);
        }
        true
    }

    pub(super) fn remove_expired(&mut self, now: Moment) {
        self.queued.retain(|_, queued| now < queued.until);
    }

    /// Takes a new name for a new connection, unless a grant may still be sent to the old one.
    pub(super) fn rename_if_unused(&mut self, now: Moment) {
        self.remove_expired(now);
        if self.queued.is_empty() {
            self.name = format!("{DEFAULT_PREFIX}turn:{}", random_uuid().simple()).into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAYS: Duration = Duration::from_secs(5);

    fn is_renamed(channel: &mut GrantChannel, now: Moment) -> bool {
        let before = Arc::clone(&channel.name);
        channel.rename_if_unused(now);
        channel.name != before
    }

    #[test]
    fn the_name_stays_only_while_an_owner_may_be_queued() {
        let now = Moment::now();
        let owner = Owner::random();
        let mut channel = GrantChannel::default();
        assert!(is_renamed(&mut channel, now));

        channel.on_request(owner, STAYS, now);
        assert!(!is_renamed(&mut channel, now));
        channel.on_response(owner, false);
        assert!(is_renamed(&mut channel, now));

        channel.on_request(owner, STAYS, now);
        channel.on_response(owner, true);
        assert!(!is_renamed(&mut channel, now));
        assert!(channel.on_dequeued(owner));
        assert!(is_renamed(&mut channel, now));
    }

    #[test]
    fn a_request_without_a_response_may_enqueue_its_owner_again() {
        let now = Moment::now();
        let owner = Owner::random();
        let mut channel = GrantChannel::default();
        channel.on_request(owner, STAYS, now);
        channel.on_request(owner, STAYS, now);
        channel.on_response(owner, false);

        assert!(channel.on_dequeued(owner) && channel.on_dequeued(owner));
        assert!(!channel.on_dequeued(Owner::random()));
        assert!(!is_renamed(&mut channel, now + STAYS));
        assert!(is_renamed(&mut channel, now + STAYS + MAX_REQUEST_DELAY));
    }
}

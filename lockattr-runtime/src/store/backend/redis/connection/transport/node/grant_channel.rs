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
    /// The requests that may yet lead to a grant. Each may be for another key, or arrive late and enqueue the owner again.
    requests: u32,
}

impl GrantChannel {
    /// Records a request that may enqueue `owner` for `stays`. Call it before the request is sent.
    pub(crate) fn on_request(&mut self, owner: Owner, stays: Duration, now: Moment) {
        let queued = self.queued.entry(owner).or_default();
        queued.until = queued.until.max(now + stays + MAX_REQUEST_DELAY);
        queued.requests += 1;
    }

    /// Records that a request of `owner` was not queued, or has had its grant. Returns whether the owner is one of this
    /// process.
    pub(crate) fn settle(&mut self, owner: Owner) -> bool {
        let Some(queued) = self.queued.get_mut(&owner) else { return false };
        queued.requests -= 1;
        if queued.requests == 0 {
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
        assert!(channel.settle(owner));
        assert!(is_renamed(&mut channel, now));
    }

    #[test]
    fn each_request_of_an_owner_may_lead_to_a_grant() {
        let now = Moment::now();
        let owner = Owner::random();
        let mut channel = GrantChannel::default();
        for _ in 0..3 {
            channel.on_request(owner, STAYS, now);
        }

        assert!(channel.settle(owner) && channel.settle(owner));
        assert!(!channel.settle(Owner::random()));
        assert!(!is_renamed(&mut channel, now + STAYS));
        assert!(is_renamed(&mut channel, now + STAYS + MAX_REQUEST_DELAY));
    }
}

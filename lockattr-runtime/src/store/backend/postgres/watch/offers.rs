//! The waiters of this process to which a release may hand a key, and the session that hears of it.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;

use crate::lease::{FencingToken, Lease, Owner, Turn};
use crate::rt::sync::Mutex;
use crate::store::contract::waitlist::PlaceId;
use crate::time::Moment;

/// An offer is remembered beyond its release, so that a grant to a request that arrived late is released too.
const RETENTION: Duration = Duration::from_secs(30);
const MAX_WATCHES: usize = 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Session {
    #[default]
    Closed,
    /// It holds the advisory lock with this number, and listens on a channel named after it.
    Listening(u64),
    /// The store is behind a pooler, or lacks a privilege.
    Unavailable,
}

#[derive(Default)]
pub(crate) struct Offers {
    state: Mutex<State>,
    /// A waiter has found no working session on the primary.
    pub(crate) needs_session: Notify,
}

#[derive(Default)]
struct State {
    session: Session,
    /// The watches that `join` has seen. A wrapper that does not forward it must get no grants behind its back.
    watches: HashSet<u64>,
    by_owner: HashMap<Owner, Offer>,
    by_place: HashMap<u64, Owner>,
    prune_at: usize,
}

struct Offer {
    key: Arc<str>,
    tokens: u16,
    watch: u64,
    sent: Moment,
    /// The first token of its latest known grant.
    granted: Option<FencingToken>,
}

impl Offers {
    pub(crate) fn session(&self) -> Session {
        self.state.lock().session
    }

    pub(crate) fn set_session(&self, session: Session) {
        let mut state = self.state.lock();
        if state.session != Session::Unavailable {
            state.session = session;
        }
    }

    /// The primary does not know this session.
    pub(crate) fn replace_session(&self, number: u64) {
        let mut state = self.state.lock();
        if state.session == Session::Listening(number) {
            state.session = Session::Closed;
            self.needs_session.notify_one();
        }
    }

    pub(crate) fn joined(&self, watch: u64) {
        let watches = &mut self.state.lock().watches;
        if watches.len() >= MAX_WATCHES {
            watches.clear();
        }
        watches.insert(watch);
    }

    /// Registers an offer that is about to be sent, and returns the session's number. `None` if it cannot be made.
    pub(crate) fn register(&self, lease: &Lease, place: PlaceId, watch: u64) -> Option<u64> {
        let (mut state, sent) = (self.state.lock(), Moment::now());
        if !state.watches.contains(&watch) {
            return None;
        }
        let Session::Listening(session) = state.session else {
            self.needs_session.notify_one();
            return None;
        };
        if state.by_place.len() >= state.prune_at {
            let State { by_owner, by_place, prune_at, .. } = &mut *state;
            by_owner.retain(|_, offer| sent.since(offer.sent) < RETENTION);
            by_place.retain(|_, owner| by_owner.contains_key(owner));
            *prune_at = by_place.len() * 2 + 64;
        }
        state.by_place.insert(place.0, lease.owner);
        let offer =
            Offer { key: Arc::clone(&lease.key), tokens: lease.tokens.max(1), watch, sent, granted: None };
        let offer = state.by_owner.entry(lease.owner).or_insert(offer);
        (offer.watch, offer.sent) = (watch, sent);
        Some(session)
    }

    /// `None` if `owner` has made no offer, and otherwise whether it was granted the key.
    pub(crate) fn is_granted(&self, owner: Owner) -> Option<bool> {
        self.state.lock().by_owner.get(&owner).map(|offer| offer.granted.is_some())
    }

    /// A response has reported this grant, so it need not be announced.
    pub(crate) fn granted(&self, owner: Owner, token: FencingToken) {
        self.state.lock().by_owner.entry(owner).and_modify(|offer| offer.granted = Some(token));
    }

    /// Returns the grant in a notification with its watch, unless it is a duplicate or forged. Any user of the database
    /// can notify, so the payload ends with a hash that takes the owner to compute.
    pub(crate) fn announce(&self, payload: &str) -> Option<(u64, Turn)> {
        let (message, proof) = payload.split_once(' ')?;
        let field = |start: usize| u64::from_str_radix(message.get(start..start + 16)?, 16).ok();
        let (place, asked, last) = (field(0)?, field(32)?, message.get(48..)?.parse::<u64>().ok()?);
        let mut state = self.state.lock();
        let owner = *state.by_place.get(&place)?;
        let offer = state.by_owner.get_mut(&owner)?;
        let token = FencingToken::new(last.checked_sub(u64::from(offer.tokens) - 1)?);
        let hash = Sha256::new().chain_update(owner.as_uuid()).chain_update(message).finalize();
        if HEXLOWER.encode(&hash) != proof || offer.granted >= Some(token) {
            return None;
        }
        offer.granted = Some(token);
        Some((offer.watch, Turn::new(Arc::clone(&offer.key), owner, token, Moment::from_nanos(asked))))
    }
}

impl fmt::Debug for Offers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Offers")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: PlaceId = PlaceId(7);

    fn offered() -> (Offers, Lease) {
        let (offers, lease) = (Offers::default(), Lease::new("k", Owner::random(), RETENTION));
        offers.set_session(Session::Listening(1));
        assert_eq!(offers.register(&lease, PLACE, 3), None, "`join` has not seen the watch");
        offers.joined(3);
        assert_eq!(offers.register(&lease, PLACE, 3), Some(1));
        (offers, lease)
    }

    fn payload(owner: Owner, token: u64) -> String {
        let message = format!("{:016x}{:016x}{:016x}{token}", PLACE.0, 1, 99);
        let hash = Sha256::new().chain_update(owner.as_uuid()).chain_update(&message).finalize();
        format!("{message} {}", HEXLOWER.encode(&hash))
    }

    #[test]
    fn a_grant_is_announced_once_and_only_with_proof() {
        let (offers, lease) = offered();
        assert_eq!(offers.announce(&payload(Owner::random(), 5)), None);
        assert_eq!(offers.announce(&payload(lease.owner, 5).replacen("635 ", "636 ", 1)), None);
        let turn = Turn::new(lease.key, lease.owner, FencingToken::new(5), Moment::from_nanos(99));
        assert_eq!(offers.announce(&payload(lease.owner, 5)), Some((3, turn)));
        assert_eq!(offers.announce(&payload(lease.owner, 5)), None);
    }

    #[test]
    fn a_damaged_payload_grants_nothing() {
        let (offers, lease) = offered();
        let payload = payload(lease.owner, 5);
        for at in 0..payload.len() {
            let (before, after) = payload.split_at(at);
            for damaged in [before.to_owned(), format!("{before}é{after}"), format!("{before}1{after}")] {
                assert_eq!(offers.announce(&damaged), None, "{damaged}");
            }
        }
    }
}

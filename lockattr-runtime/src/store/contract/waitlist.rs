//! The messages of [`Store::waitlist`](super::Store::waitlist).

use std::sync::Arc;
use std::time::Duration;

use crate::lease::Holder;

/// An opaque request for [`Store::waitlist`](super::Store::waitlist).
#[derive(Clone, Copy, Debug)]
pub struct WaitlistRequest {
    pub(crate) waiter: u64,
    /// From an earlier response. It restores the position of a waiter that has lost its place.
    pub(crate) arrival: Option<u64>,
    /// How much longer the caller waits. Zero gives up the place.
    pub(crate) remaining: Duration,
    /// If this waiter is still first, it has missed its turn, and all places ahead are removed.
    pub(crate) evict: Option<u64>,
    /// The caller's own release is in flight, which is no reason to start a waitlist.
    pub(crate) is_releasing: bool,
}

impl WaitlistRequest {
    pub(crate) fn new(waiter: u64, remaining: Duration) -> Self {
        Self { waiter, arrival: None, remaining, evict: None, is_releasing: false }
    }
}

/// An opaque response of [`Store::waitlist`](super::Store::waitlist).
#[derive(Clone, Debug)]
pub struct WaitlistStatus {
    /// `None` if the waiter has not needed a place.
    pub(crate) arrival: Option<u64>,
    /// The number of waiters that go first, and the first of them.
    pub(crate) ahead: u32,
    pub(crate) first: Option<u64>,
    pub(crate) should_attempt: bool,
    pub(crate) key: KeyState,
}

#[derive(Clone, Debug)]
pub(crate) enum KeyState {
    Available { idle: Duration },
    Held { age: Duration, remaining: Duration, holder: Option<Arc<Holder>> },
}

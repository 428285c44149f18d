//! What the clones of a locker share, and its background work: renewal, release, handoff, takeover and wakeups.

pub(crate) mod backpressure;
pub(crate) mod claim;
pub(crate) mod exit;
pub(crate) mod handoff;
pub(crate) mod inner;
pub(crate) mod journaling;
pub(crate) mod one_shot;
pub(crate) mod release;
pub(crate) mod renewal;
pub(crate) mod takeover;
pub(crate) mod unreleased;
pub(crate) mod wakeups;

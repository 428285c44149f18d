//! The time between two attempts.

use crate::time::Moment;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Pause {
    pub(crate) until: Moment,
    pub(crate) rule: PauseRule,
}

/// What has decided the length of a waiter's pause. It is only logged. The order breaks ties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum PauseRule {
    SlowStore,
    LongWait,
    Position,
    OldHold,
    Reader,
    ManyKeys,
    LeaseExpiry,
    IdleKey,
    Reservation,
    OnDemandList,
    Backoff,
    Contention,
    Wakeup,
    Window,
    LocalHolder,
    Deadline,
}

impl PauseRule {
    pub(crate) fn until(self, until: Moment) -> Pause {
        Pause { until, rule: self }
    }
}

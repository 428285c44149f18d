//! The time between two attempts.

use crate::time::Moment;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Delay {
    pub(crate) until: Moment,
    pub(crate) rule: DelayRule,
}

/// What has decided the length of a waiter's delay. It is only logged. The order breaks ties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum DelayRule {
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
    Grace,
    Wakeup,
    Window,
    LocalHolder,
    Deadline,
}

impl DelayRule {
    pub(crate) fn until(self, until: Moment) -> Delay {
        Delay { until, rule: self }
    }
}

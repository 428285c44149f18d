//! What a waiting call learns about its position in a queue.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaiterStatus {
    /// The previous holder has handed off its lease to this call.
    Handoff,
    /// The call is at the front, or admitted to share the key with the front.
    Ready { is_woken: bool, is_held_locally: bool },
    Behind {
        /// Whether the call may have missed a queue grant.
        is_woken: bool,
        /// The call can make its first attempt out of turn: the store would reject it anyway, or the front leaves the key
        /// unused or has another permit count.
        may_attempt_once: bool,
        /// This call and the front are both readers, so a grant to this call cannot block the front.
        reads_with_front: bool,
    },
}

/// A call's position in its queue when it starts an attempt.
pub(crate) struct QueuePosition {
    /// Whether the attempt acts for its queue, and so may enter the store's queue or waitlist.
    pub(crate) is_front: bool,
    pub(crate) waiters_behind: usize,
    pub(crate) last_handoff_span: Duration,
}

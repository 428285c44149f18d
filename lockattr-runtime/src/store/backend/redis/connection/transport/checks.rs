//! The results of `marker`'s checks. They belong to a connection, because any new one may lead to another server.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::rt::sync::Mutex;
use crate::time::Moment;

#[derive(Default)]
pub(super) struct Checks {
    /// Set if the login has shown that no check can work.
    pub(super) off_reason: Option<&'static str>,
    /// The last check for each prefix.
    pub(super) last: Mutex<BTreeMap<Box<str>, Check>>,
    /// When a check on this connection last found that its server may have lost leases.
    pub(super) changed_at: Mutex<Moment>,
    /// Lets a burst of calls share one request.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl Checks {
    pub(super) fn time_to_confirm(&self, prefix: &str, confirmed_at: Moment) -> Option<Duration> {
        let left = Moment::now().until(self.last.lock().get(prefix)?.grace_end);
        (confirmed_at < *self.changed_at.lock() && !left.is_zero()).then_some(left)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Check {
    /// `NEVER` if the check cannot work on this connection.
    pub(super) sent: Moment,
    /// When the server last changed, by its own clock.
    pub(super) since: u64,
    pub(super) grace_end: Moment,
}

//! The results of `marker`'s checks. They belong to a connection, because any new one may lead to another server.

use std::collections::BTreeMap;

use crate::rt::sync::Mutex;
use crate::time::Moment;

#[derive(Default)]
pub(super) struct Checks {
    /// Set if the login has shown that no check can work.
    pub(super) off_reason: Option<&'static str>,
    /// The last check for each prefix.
    pub(super) last: Mutex<BTreeMap<Box<str>, Check>>,
    /// Lets a burst of calls share one request.
    pub(super) turn: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
pub(super) struct Check {
    /// `NEVER` if the check cannot work on this connection.
    pub(super) sent: Moment,
    /// When the server last changed, by its own clock.
    pub(super) since: u64,
    pub(super) grace_end: Moment,
}

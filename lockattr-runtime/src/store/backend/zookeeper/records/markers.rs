//! Deletes this process's markers when they expire. A session outlives a lease that its holder never released, so
//! without this nobody else would get the key.
//!
//! Invariant: a marker is deleted no earlier than its TTL after the last write that this process knows to have set it.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Node, Records};
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// The delay before a failed deletion is retried.
const PAUSE: Duration = Duration::from_secs(1);
/// A session that has been unreachable for this many seconds has expired, and its markers with it.
const TRIES: u32 = 120;

#[derive(Default)]
pub(crate) struct Markers {
    ends: Mutex<Ends>,
    sooner: Notify,
}

#[derive(Default)]
struct Ends {
    of: HashMap<String, End>,
    /// When the expiry task next wakes up. Without markers there is no task.
    next: Option<Moment>,
}

#[derive(Clone, Copy)]
struct End {
    at: Moment,
    last: Node,
    tries: u32,
}

impl Markers {
    fn ends(&self) -> MutexGuard<'_, Ends> {
        // Each use leaves the map consistent, so a panic elsewhere does not damage it.
        self.ends.lock()
    }

    /// Records a write that gave the key a marker for `span`, or left it without one.
    pub(crate) fn note(&self, records: &Arc<Records>, key: &str, written: Node, span: Option<Duration>) {
        let mut expiries = self.ends();
        // The responses to two writes may be handled out of order.
        if expiries
            .of
            .get(key)
            .is_some_and(|expiry| expiry.last.made == written.made && expiry.last.is_after(written))
        {
            return;
        }
        match span {
            Some(span) => {
                self.set(expiries, records, key, End { at: Moment::now() + span, last: written, tries: 0 });
            }
            None => drop(expiries.of.remove(key)),
        }
    }

    /// Records a write whose outcome is unknown.
    pub(crate) fn doubt(&self, records: &Arc<Records>, key: &str, written: Node, span: Option<Duration>) {
        let expiries = self.ends();
        let before = expiries.of.get(key).map(|expiry| expiry.at);
        let Some(at) = span.map(|span| Moment::now() + span).max(before) else { return };
        self.set(expiries, records, key, End { at, last: written, tries: 0 });
    }

    fn set(&self, mut expiries: MutexGuard<'_, Ends>, records: &Arc<Records>, key: &str, expiry: End) {
        expiries.of.insert(key.to_owned(), expiry);
        match expiries.next {
            None => {
                expiries.next = Some(expiry.at);
                tokio::spawn(look_after(Arc::clone(records)));
            }
            Some(next) if expiry.at < next => {
                expiries.next = Some(expiry.at);
                self.sooner.notify_one();
            }
            Some(_) => {}
        }
    }

    /// Removes and returns the expired markers, or how long until the next one expires; `None` if there are none left.
    fn over(&self, now: Moment) -> Option<Result<Vec<(String, End)>, Duration>> {
        let mut expiries = self.ends();
        expiries.next = expiries.of.values().map(|expiry| expiry.at).min();
        let wait = now.until(expiries.next?);
        if !wait.is_zero() {
            return Some(Err(wait));
        }
        Some(Ok(expiries.of.extract_if(|_, expiry| expiry.at <= now).collect()))
    }
}

async fn look_after(records: Arc<Records>) {
    while let Some(over) = records.markers.over(Moment::now()) {
        match over {
            Err(wait) => drop(timeout(wait, records.markers.sooner.notified()).await),
            Ok(over) => {
                for (key, expiry) in over {
                    let is_settled = matches!(records.unmark(&key, expiry.last).await, Ok(true));
                    if !is_settled && expiry.tries < TRIES {
                        let retry = End { at: Moment::now() + PAUSE, tries: expiry.tries + 1, ..expiry };
                        records.markers.ends().of.entry(key).or_insert(retry);
                    }
                }
            }
        }
    }
}

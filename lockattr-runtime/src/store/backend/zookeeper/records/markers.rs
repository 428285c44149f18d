//! The marks that this process has to remove itself. A session goes on after a lease whose holder has not given it back, so
//! without this nobody else would get the key.
//!
//! Invariant: a mark is removed no earlier than its time after the last write that this process knows to have made it.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Node, Records};
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// When to try again.
const PAUSE: Duration = Duration::from_secs(1);
/// A session that could not be reached for as many seconds is over, and its marks with it.
const TRIES: u32 = 120;

#[derive(Default)]
pub(crate) struct Markers {
    ends: Mutex<Ends>,
    sooner: Notify,
}

#[derive(Default)]
struct Ends {
    of: HashMap<String, End>,
    /// When the task looks at them again. Without marks there is no task.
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

    /// After a write that gave the key a mark for `span`, or left it without one.
    pub(crate) fn note(&self, records: &Arc<Records>, key: &str, written: Node, span: Option<Duration>) {
        let mut ends = self.ends();
        // The answers to two writes may be looked at in the wrong order.
        if ends.of.get(key).is_some_and(|end| end.last.made == written.made && end.last.is_after(written)) {
            return;
        }
        match span {
            Some(span) => {
                self.set(ends, records, key, End { at: Moment::now() + span, last: written, tries: 0 });
            }
            None => drop(ends.of.remove(key)),
        }
    }

    /// After a write that may have been done.
    pub(crate) fn doubt(&self, records: &Arc<Records>, key: &str, written: Node, span: Option<Duration>) {
        let ends = self.ends();
        let before = ends.of.get(key).map(|end| end.at);
        let Some(at) = span.map(|span| Moment::now() + span).max(before) else { return };
        self.set(ends, records, key, End { at, last: written, tries: 0 });
    }

    fn set(&self, mut ends: MutexGuard<'_, Ends>, records: &Arc<Records>, key: &str, end: End) {
        ends.of.insert(key.to_owned(), end);
        match ends.next {
            None => {
                ends.next = Some(end.at);
                tokio::spawn(look_after(Arc::clone(records)));
            }
            Some(next) if end.at < next => {
                ends.next = Some(end.at);
                self.sooner.notify_one();
            }
            Some(_) => {}
        }
    }

    /// The marks whose time is over, or how long to wait for the next; `None` if there are no more.
    fn over(&self, now: Moment) -> Option<Result<Vec<(String, End)>, Duration>> {
        let mut ends = self.ends();
        ends.next = ends.of.values().map(|end| end.at).min();
        let wait = now.until(ends.next?);
        if !wait.is_zero() {
            return Some(Err(wait));
        }
        Some(Ok(ends.of.extract_if(|_, end| end.at <= now).collect()))
    }
}

async fn look_after(records: Arc<Records>) {
    while let Some(over) = records.markers.over(Moment::now()) {
        match over {
            Err(wait) => drop(timeout(wait, records.markers.sooner.notified()).await),
            Ok(over) => {
                for (key, end) in over {
                    let is_settled = matches!(records.unmark(&key, end.last).await, Ok(true));
                    if !is_settled && end.tries < TRIES {
                        let again = End { at: Moment::now() + PAUSE, tries: end.tries + 1, ..end };
                        records.markers.ends().of.entry(key).or_insert(again);
                    }
                }
            }
        }
    }
}

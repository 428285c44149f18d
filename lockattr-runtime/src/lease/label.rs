//! What lockattr adds to a holder's label. Every store keeps labels, so a note there needs no field in a record.
//!
//! Invariant: a label from [`from_user`] contains no note.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{Holder, LastRun, RunOutcome};
use crate::key;

/// The label is stored in the record and sent with every attempt, so it is capped well below the length of a key.
const MAX_USER_BYTES: usize = 255;
/// Every note begins with this.
const NOTE_START: &str = "[lockattr:";
/// Stored, so it cannot change.
const SETTLING_NOTE: &str = " [lockattr: cancelled]";
/// Stored too. See [`History`].
const HISTORY_NOTE: &str = " [lockattr: last success ";
const FAILED_SINCE: &str = ", failed since";

/// What a job's grant carries forward from the runs before it, since it overwrites their record.
///
/// Its note follows the user's text, and comes before a settling note. It has one of these forms, with Unix seconds:
///
/// - ` [lockattr: last success 1799375400]`
/// - ` [lockattr: last success 1799375400, failed since]`
/// - ` [lockattr: last success none, failed since]`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct History {
    /// When the last successful run started, on the store's clock.
    pub(crate) last_success: Option<SystemTime>,
    pub(crate) has_failed_since: bool,
}

impl History {
    /// The history for the run after `run`. That gets the key only if `run` has ended, so one that still runs will have
    /// failed.
    #[cfg_attr(not(feature = "cron"), expect(dead_code))]
    pub(crate) fn after(run: &LastRun) -> Option<Self> {
        let has_failed_since = run.outcome != RunOutcome::Succeeded;
        run.records_outcome.then_some(Self { last_success: run.last_success, has_failed_since })
    }

    fn parse(text: &str) -> Option<Self> {
        let time = text.strip_suffix(FAILED_SINCE);
        let last_success = match time.unwrap_or(text) {
            "none" => None,
            seconds => Some(UNIX_EPOCH.checked_add(Duration::from_secs(seconds.parse().ok()?))?),
        };
        Some(Self { last_success, has_failed_since: time.is_some() })
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HISTORY_NOTE)?;
        match self.last_success.and_then(|time| time.duration_since(UNIX_EPOCH).ok()) {
            Some(time) => write!(f, "{}", time.as_secs())?,
            None => f.write_str("none")?,
        }
        write!(f, "{}]", if self.has_failed_since { FAILED_SINCE } else { "" })
    }
}

/// Removes the note of a job's history, which is not for people to read, and returns it.
pub(crate) fn take_history(holder: &mut Arc<Holder>) -> Option<History> {
    let (before, rest) = holder.label.split_once(HISTORY_NOTE)?;
    let (text, after) = rest.split_once(']')?;
    let history = History::parse(text)?;
    *holder = Arc::new(Holder::new(holder.host.clone(), holder.pid, [before, after].concat()));
    Some(history)
}

pub(crate) fn without_history(mut holder: Arc<Holder>) -> Arc<Holder> {
    take_history(&mut holder);
    holder
}

/// The label to store for a caller's own text.
pub(crate) fn from_user(text: &str) -> String {
    // Some stores reject control characters, and a terminal that prints the record would interpret them.
    let mut label =
        if key::has_control_character(text) { text.replace(char::is_control, " ") } else { text.to_owned() };
    if label.as_bytes().contains(&b'[') {
        label = label.replace(NOTE_START, "[lockattr ");
    }
    label.truncate(key::truncate(&label, MAX_USER_BYTES).len());
    label
}

impl Holder {
    /// This holder, after its body was cut off.
    pub(crate) fn to_settling(&self) -> Self {
        Self::new(self.host.clone(), self.pid, self.label.clone() + SETTLING_NOTE)
    }

    /// Returns `true` if the holder's call was cancelled, so that its key only [settles](crate::OnCancel::Settle).
    #[must_use]
    pub fn is_settling(&self) -> bool {
        self.label.ends_with(SETTLING_NOTE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These are stored, so they must never change.
    #[test]
    fn a_history_has_its_stored_form_beside_other_notes() {
        let time = Some(UNIX_EPOCH + Duration::from_secs(1_799_375_400));
        for (note, last_success, has_failed_since) in [
            (" [lockattr: last success 1799375400]", time, false),
            (" [lockattr: last success 1799375400, failed since]", time, true),
            (" [lockattr: last success none, failed since]", None, true),
        ] {
            let history = History { last_success, has_failed_since };
            assert_eq!(history.to_string(), note);

            let text = "[é".repeat(85);
            let mut holder = Arc::new(Holder::new("host", 1, from_user(&text) + note).to_settling());
            assert_eq!(take_history(&mut holder), Some(history));
            assert_eq!(*holder, Holder::new("host", 1, text).to_settling());

            assert_eq!(take_history(&mut Arc::new(Holder::new("host", 1, from_user(note)))), None);
        }
    }

    #[test]
    fn no_label_imitates_a_note() {
        let before_the_limit = "x".repeat(MAX_USER_BYTES - SETTLING_NOTE.len());
        for text in [
            "import [lockattr: cancelled]",
            "import\t[lockattr:\ncancelled]",
            "[lockattr: [lockattr: cancelled]",
            &format!("{before_the_limit}{SETTLING_NOTE} and more"),
        ] {
            let holder = Holder::new("host", 1, from_user(text));
            assert!(!holder.is_settling() && holder.to_settling().is_settling(), "{holder}");
        }
        assert_eq!(from_user("import [eu]"), "import [eu]");
    }
}

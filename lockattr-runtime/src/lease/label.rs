//! What lockattr adds to a holder's label. Every store keeps labels, so a note there needs no field in a record.
//!
//! Invariant: a label from [`from_user`] contains no note.

use super::Holder;
use crate::key;

/// The label is stored in the record and sent with every attempt, so it is capped well below the length of a key.
const MAX_USER_BYTES: usize = 255;
/// Every note begins with this.
const NOTE_START: &str = "[lockattr:";
/// Stored, so it cannot change.
const SETTLING_NOTE: &str = " [lockattr: cancelled]";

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

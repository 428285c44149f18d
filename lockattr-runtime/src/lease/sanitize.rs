//! Sanitizes caller-supplied strings for errors and logs.

use std::fmt::{self, Write as _};

use crate::key::truncate;

/// Strings longer than this are truncated for display, because a key can be as long as 64 KiB.
const MAX_DISPLAY_BYTES: usize = 255;

/// Displays a string truncated and with control characters escaped, so that it cannot forge log lines or control a
/// terminal.
pub(crate) struct Sanitized<'a>(pub(crate) &'a str);

impl fmt::Display for Sanitized<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = truncate(self.0, MAX_DISPLAY_BYTES).len();
        for c in self.0[..end].chars() {
            if c.is_control() {
                write!(f, "{}", c.escape_debug())?;
            } else {
                f.write_char(c)?;
            }
        }
        if end < self.0.len() { f.write_char('…') } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_long_strings_truncated() {
        for (text, expected) in [("a:7 é", "a:7 é"), ("a\nERROR b\u{1b}[2J", "a\\nERROR b\\u{1b}[2J")] {
            assert_eq!(Sanitized(text).to_string(), expected);
        }
        assert_eq!(Sanitized(&"é".repeat(1_000)).to_string(), "é".repeat(127) + "…");
    }
}

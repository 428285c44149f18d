//! Sanitizes caller-supplied strings for errors and logs.

use std::fmt::{self, Write as _};

use crate::key::truncate;

/// Longer strings are truncated. A key may have 64 KiB.
const LONGEST: usize = 255;

/// Displays a string truncated and with control characters escaped, so that it cannot forge log lines or control a
/// terminal.
pub(crate) struct Shown<'a>(pub(crate) &'a str);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = truncate(self.0, LONGEST).len();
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
    fn no_line_is_forged_and_none_is_endless() {
        for (text, expected) in [("a:7 é", "a:7 é"), ("a\nERROR b\u{1b}[2J", "a\\nERROR b\\u{1b}[2J")] {
            assert_eq!(Shown(text).to_string(), expected);
        }
        assert_eq!(Shown(&"é".repeat(1_000)).to_string(), "é".repeat(127) + "…");
    }
}

//! Texts of callers as errors and logs show them.

use std::fmt::{self, Write as _};

use crate::key::truncate;

/// More of a text is not shown. A key may have 64 KiB.
const LONGEST: usize = 255;

/// A text without the characters that a terminal or a reader of log lines would obey, and cut if it is long.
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
        for (text, shown) in [("a:7 é", "a:7 é"), ("a\nERROR b\u{1b}[2J", "a\\nERROR b\\u{1b}[2J")] {
            assert_eq!(Shown(text).to_string(), shown);
        }
        assert_eq!(Shown(&"é".repeat(1_000)).to_string(), "é".repeat(127) + "…");
    }
}

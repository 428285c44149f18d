//! Fencing tokens.
//!
//! Invariant: each token has exactly one string representation.

use std::fmt;
use std::str::FromStr;

/// A number that increases every time a key is granted.
///
/// Send it with each write, and have the resource reject tokens smaller than one it has seen (M. Kleppmann,
/// "How to do distributed locking", 2016). This protects the resource from a stalled process that has lost its
/// lock, which a lock alone cannot do.
///
/// Tokens keep increasing across releases, expiry and restarts as long as the store retains the key's record.
/// **After data loss, the next token comes from the wall clock**, so it is larger only if that clock, in
/// microseconds, has passed the last token. Never compare tokens from different stores.
///
/// Tokens stay below 2⁵³ until the year 2255, so a JSON number or an `f64` holds them exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken(u64);

impl FencingToken {
    /// The HTTP header for sending a token, in decimal, to a service that checks it.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// use lockattr::FencingToken;
    ///
    /// let token = FencingToken::new(1_700_000_000_000_000);
    /// // The client:
    /// let header = format!("{}: {token}", FencingToken::HEADER);
    /// assert_eq!(header, "X-Fencing-Token: 1700000000000000");
    /// // The service:
    /// let (_, value) = header.split_once(": ").unwrap();
    /// assert_eq!(value.parse(), Ok(token));
    /// ```
    pub const HEADER: &str = "X-Fencing-Token";

    /// Creates a token from its numeric value.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the numeric value. It stays below 2^53 until the year 2255, so an `f64` represents it exactly.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the value as an `i64`, for a SQL `bigint` column.
    ///
    /// Tokens from the built-in stores always fit. A larger value created with [`new`](Self::new) saturates
    /// to `i64::MAX`.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// use lockattr::FencingToken;
    ///
    /// let token = FencingToken::new(1_700_000_000_000_000);
    /// assert_eq!(token.as_i64(), 1_700_000_000_000_000_i64);
    /// ```
    #[must_use]
    pub const fn as_i64(self) -> i64 {
        if self.0 > i64::MAX.cast_unsigned() { i64::MAX } else { self.0.cast_signed() }
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<FencingToken> for u64 {
    fn from(token: FencingToken) -> Self {
        token.0
    }
}

impl FromStr for FencingToken {
    type Err = InvalidToken;

    /// Reads what `Display` writes: decimal digits without a sign, a space or a leading zero.
    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let number: u64 = text.parse().map_err(|_| InvalidToken(()))?;
        // A service that compares strings would treat two spellings of one number as different tokens.
        let has_other_text = text.starts_with('+') || (text.starts_with('0') && text != "0");
        if has_other_text { Err(InvalidToken(())) } else { Ok(Self(number)) }
    }
}

/// The error returned when parsing a [`FencingToken`] fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid fencing token: expected an unsigned decimal integer")]
pub struct InvalidToken(());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_i64_preserves_order_and_saturates() {
        let numbers = [0, 1, (1 << 53) - 1, i64::MAX.cast_unsigned(), u64::MAX];
        let columns = numbers.map(|number| FencingToken::new(number).as_i64());
        assert_eq!(columns, [0, 1, (1 << 53) - 1, i64::MAX, i64::MAX]);
    }

    #[test]
    fn only_the_canonical_decimal_form_parses() {
        for number in [0, 1, 1_700_000_000_000_000, u64::MAX] {
            let token = FencingToken::new(number);
            assert_eq!(token.to_string().parse(), Ok(token));
        }
        for wrong in ["", " 1", "1 ", "+1", "-1", "01", "1.0", "0x1", "18446744073709551616", "token"] {
            assert!(wrong.parse::<FencingToken>().is_err(), "{wrong:?}");
        }
    }
}

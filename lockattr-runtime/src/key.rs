//! Key encoding: from placeholder values to a key, and from a key to its stored form.
//!
//! The percent-encoding is a stored format, so it is implemented here and cannot change with a dependency.
//!
//! Invariant: two different lists of formatted values for one template never give the same key, and two different keys
//! never share a record.

use std::borrow::Cow;
use std::fmt::Write as _;

use sha2::{Digest as _, Sha256};

/// The longest key that is stored unchanged, excluding the locker's prefix.
const MAX_UNHASHED_BYTES: usize = 255;
/// How many bytes of a long key are kept, for readability, in front of its digest.
const READABLE_PREFIX_BYTES: usize = 120;
const MAX_KEY_BYTES: usize = 64 * 1024;
/// The length of a SHA-256 in unpadded base32.
const DIGEST_LEN: usize = 52;

/// Appends `value` to `key`, escaped so that it cannot be confused with the template's literal text.
///
/// `%`, `:`, `/`, braces, control characters and every character of `separators` (the first characters of
/// the texts between the template's placeholders) are percent-encoded as UTF-8 in upper-case hexadecimal.
pub(crate) fn push_escaped_value(key: &mut String, value: &str, separators: &str) {
    if value.bytes().all(|byte| byte.is_ascii_alphanumeric() && separators.bytes().all(|other| other != byte))
    {
        return key.push_str(value);
    }
    for c in value.chars() {
        if matches!(c, '%' | ':' | '/' | '{' | '}') || c.is_control() || separators.contains(c) {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                // Writing to a `String` cannot fail.
                let _ = write!(key, "%{byte:02X}");
            }
        } else {
            key.push(c);
        }
    }
}

/// Validates a key. The error describes the problem.
pub(crate) fn validate(key: &str) -> Result<(), &'static str> {
    if key.is_empty() {
        Err("is empty")
    } else if key.len() > MAX_KEY_BYTES {
        Err("is longer than 64 KiB")
    } else if has_control_character(key) {
        Err("contains a control character; encode it")
    } else {
        Ok(())
    }
}

pub(crate) fn has_control_character(text: &str) -> bool {
    // Printable ASCII needs no decoding.
    !text.bytes().all(|byte| matches!(byte, b' '..=b'~')) && text.chars().any(char::is_control)
}

/// Returns the stored form of a key. Up to 255 bytes it is unchanged. A longer key becomes its longest prefix of at
/// most 120 bytes that ends on a character boundary, then `~`, and the SHA-256 of the whole key in RFC 4648 base32,
/// lower case, unpadded. A shorter key that already has this form is hashed too. Otherwise a caller could write a key
/// that shares a longer one's record.
pub(crate) fn to_stored_form(key: &str) -> Cow<'_, str> {
    if key.len() <= MAX_UNHASHED_BYTES && !is_hashed_form(key) {
        return Cow::Borrowed(key);
    }
    let digest = data_encoding::BASE32_NOPAD.encode(&Sha256::digest(key.as_bytes()));
    format!("{}~{}", truncate(key, READABLE_PREFIX_BYTES), digest.to_ascii_lowercase()).into()
}

/// The longest prefix of `text` that fits in `bytes`.
pub(crate) fn truncate(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

/// Whether `key` looks like the stored form of a long key.
pub(crate) fn is_hashed_form(key: &str) -> bool {
    key.len().checked_sub(DIGEST_LEN).is_some_and(|start| {
        start > 0
            && start - 1 <= READABLE_PREFIX_BYTES
            && key.as_bytes()[start - 1] == b'~'
            && key.as_bytes()[start..].iter().all(|byte| matches!(byte, b'a'..=b'z' | b'2'..=b'7'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(text: &str, separators: &str) -> String {
        let mut key = String::new();
        push_escaped_value(&mut key, text, separators);
        key
    }

    #[test]
    fn plain_values_stay_as_they_are() {
        for text in ["7", "-7", "ann@example.org", "größe", "a_b-c.d", "8f14e45f-ceea-467f"] {
            assert_eq!(encode(text, ""), text);
        }
    }

    #[test]
    fn separators_and_reserved_characters_are_percent_encoded() {
        assert_eq!(encode("a:b/c{d}%", ""), "a%3Ab%2Fc%7Bd%7D%25");
        assert_eq!(encode("x-y z", "- "), "x%2Dy%20z");
        assert_eq!(encode("é\n\u{85}", "é"), "%C3%A9%0A%C2%85");
    }

    #[test]
    fn empty_overlong_and_control_character_keys_are_rejected() {
        assert_eq!(validate("a"), Ok(()));
        assert!(validate("").is_err());
        assert!(validate("a\u{7f}").is_err());
        assert!(validate(&"x".repeat(MAX_KEY_BYTES)).is_ok());
        assert!(validate(&"x".repeat(MAX_KEY_BYTES + 1)).is_err());
    }

    // Published test vectors: other programs that share a store must compute the same key.
    #[test]
    fn long_keys_become_a_prefix_and_a_digest() {
        assert_eq!(to_stored_form(&"x".repeat(255)), "x".repeat(255));
        assert_eq!(
            to_stored_form(&"x".repeat(256)),
            format!("{}~{}", "x".repeat(120), "qxtcvtlvbrhlk233niownxffx6vml4dcmcfbvcjucdicrcjwycna")
        );
        let split = format!("{}{}", "x".repeat(119), "é".repeat(100));
        assert_eq!(
            to_stored_form(&split),
            format!("{}~{}", "x".repeat(119), "tmngubs3aucux5xlbd3ikmjgj63raq5tmpqavx2ad53sqrbijj7q")
        );
    }

    #[test]
    fn a_key_that_looks_hashed_is_hashed_again() {
        let hashed = to_stored_form(&"x".repeat(256)).into_owned();
        assert_ne!(to_stored_form(&hashed), hashed);
        assert!(to_stored_form(&hashed).len() <= READABLE_PREFIX_BYTES + 1 + DIGEST_LEN);
    }
}

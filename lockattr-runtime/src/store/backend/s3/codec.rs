//! The names of the objects. This is a stored format: processes that disagree on it do not exclude each other.
//!
//! Invariant: each key has one name, and each name at most one key. Names also suit servers that keep objects as files,
//! even on a file system that ignores case.

use data_encoding::{BASE32_DNSSEC, HEXLOWER};

use crate::store::support::url::percent_decode;

const SUFFIX: &str = ".lock";
const LONG_KEYS_DIRECTORY: &str = "long/";
/// File systems allow 255 bytes per name.
const MAX_SEGMENT_BYTES: usize = 200;

/// `order:7` becomes `order!3a7.lock`. A key whose name would be too long is written in base32, as several segments.
pub(crate) fn object_name(key: &str) -> String {
    let mut name = String::new();
    for byte in key.bytes() {
        if matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_') {
            name.push(byte.into());
        } else {
            // Unlike `%`, no proxy decodes this.
            name.push('!');
            HEXLOWER.encode_append(&[byte], &mut name);
        }
    }
    if name.len() > MAX_SEGMENT_BYTES {
        let segments =
            key.as_bytes().chunks(MAX_SEGMENT_BYTES / 8 * 5).map(|chunk| BASE32_DNSSEC.encode(chunk));
        name = LONG_KEYS_DIRECTORY.to_owned() + &segments.collect::<Vec<_>>().join("/");
    }
    name + SUFFIX
}

/// `None` for an object that is no lock.
pub(crate) fn key_of_object(name: &str) -> Option<String> {
    let stem = name.strip_suffix(SUFFIX)?;
    let key = match stem.strip_prefix(LONG_KEYS_DIRECTORY) {
        Some(segments) => {
            String::from_utf8(BASE32_DNSSEC.decode(segments.replace('/', "").as_bytes()).ok()?).ok()?
        }
        None => percent_decode(&stem.replace('!', "%"))?,
    };
    (object_name(&key) == name).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_stable_and_reversible() {
        let long = format!("long/{}/850k2ga1.lock", "850k2ga1".repeat(25));
        for (key, name) in [
            ("nightly", "nightly.lock"),
            ("Order:7", "!4frder!3a7.lock"),
            ("../é%!", "!2e!2e!2f!c3!a9!25!21.lock"),
            (&"A".repeat(130), &long),
        ] {
            assert_eq!((&*object_name(key), key_of_object(name).as_deref()), (name, Some(key)));
        }
    }

    #[test]
    fn other_objects_have_no_key() {
        for name in [
            "probe", "a.txt", "Cargo.lock", "a/b.lock", "!61.lock", "!3A.lock", "%3a.lock", "!ff.lock",
            "long/c4.lock",
        ] {
            assert_eq!(key_of_object(name), None, "{name}");
        }
    }
}

//! The paths of records and markers in ZooKeeper.
//!
//! The percent-encoding is a stored format, so it is implemented here and cannot change with a dependency.
//!
//! Invariant: a key is encoded reversibly as one path segment, in characters that ZooKeeper and its shell accept.

use std::fmt::Write as _;

use sha2::{Digest as _, Sha256};

use crate::store::support::url::percent_decode;

/// Builds the paths below the store's root.
#[derive(Clone, Debug)]
pub(super) struct PathCodec {
    root: String,
}

impl PathCodec {
    /// Creates the codec for the paths below `root`, or returns a message that explains why `root` is invalid.
    pub(super) fn new(root: &str) -> Result<Self, &'static str> {
        let root = root.trim_matches('/');
        let is_node =
            |part: &str| !matches!(part, "" | "." | "..") && !part.chars().any(is_forbidden_in_path);
        if !root.split('/').all(is_node) {
            return Err(
                "invalid root path; a segment must not be empty, `.` or `..`, or contain characters that \
                 ZooKeeper forbids",
            );
        }
        if root == "zookeeper" || root.starts_with("zookeeper/") {
            return Err("`/zookeeper` is reserved; choose another root");
        }
        Ok(Self { root: format!("/{root}") })
    }

    pub(super) fn root(&self) -> &str {
        &self.root
    }

    pub(super) fn markers_path(&self) -> String {
        format!("{}/mark", self.root)
    }

    pub(super) fn marker_path(&self, key: &str) -> String {
        format!("{}/{}", self.markers_path(), encode_key(key))
    }

    pub(super) fn records_path(&self) -> String {
        format!("{}/record", self.root)
    }

    /// The parent znode of a key's record, chosen by the key's hash. Records are spread over 256 such directories,
    /// because a znode with too many children cannot be listed.
    pub(super) fn record_directory_path(&self, key: &str) -> String {
        format!("{}/{:02x}", self.records_path(), Sha256::digest(key)[0])
    }

    pub(super) fn record_path(&self, key: &str) -> String {
        format!("{}/{}", self.record_directory_path(key), encode_key(key))
    }
}

/// Decodes the last segment of a path into a key.
pub(super) fn decode_key(name: &str) -> Option<String> {
    percent_decode(name)
}

fn encode_key(key: &str) -> String {
    let mut name = String::with_capacity(key.len());
    for (at, byte) in key.bytes().enumerate() {
        // A leading dot is escaped too, because ZooKeeper rejects `.` and `..` as path segments.
        if byte.is_ascii_graphic() && !b"%/".contains(&byte) && (byte != b'.' || at > 0) {
            name.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(name, "%{byte:02X}");
        }
    }
    name
}

/// Whether ZooKeeper forbids `c` in a path. It validates UTF-16 code units, so it also rejects all characters that need
/// a surrogate pair.
fn is_forbidden_in_path(c: char) -> bool {
    c.is_control() || matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_round_trips_as_one_path_segment() {
        let codec = PathCodec::new("/app/locks/").unwrap();
        for at in ["a", "a/b", ".", "..", "a..b", "50%", "%2F", "ü 🔒", "/"] {
            let (record, mark) = (codec.record_path(at), codec.marker_path(at));
            assert!(record.is_ascii() && !record.contains(' '), "{record}");
            assert_eq!((record.split('/').count(), mark.split('/').count()), (6, 5), "{record} {mark}");
            for path in [record, mark] {
                let name = path.rsplit('/').next().unwrap();
                assert!(!name.starts_with('.') && decode_key(name).as_deref() == Some(at), "{path}");
            }
        }
        assert_eq!(codec.marker_path("invoice:7"), "/app/locks/mark/invoice:7");
    }

    #[test]
    fn invalid_roots_are_rejected() {
        for root in ["", "/", "a//b", "a/../b", ".", "a\n", "🔒", "\u{e000}", "zookeeper", "/zookeeper/locks"]
        {
            assert!(PathCodec::new(root).is_err(), "{root}");
        }
        assert_eq!(PathCodec::new("zookeepers/ü").unwrap().root(), "/zookeepers/ü");
    }
}

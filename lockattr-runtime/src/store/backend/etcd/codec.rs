//! Maps lock keys to the etcd keys of their records and markers.
//!
//! Invariant: a lock key appears verbatim in its etcd keys. Lock keys have no control characters, so a control byte can
//! serve as an unambiguous suffix.

/// A marker's etcd key ends in the byte 0 or 1. This is the exclusive upper bound of that suffix.
const MARKER_SUFFIX_END: u8 = 2;

/// A half-open range of etcd keys.
type KeyRange = (Vec<u8>, Vec<u8>);

#[derive(Clone, Debug)]
pub(super) struct Codec {
    directory: String,
}

impl Codec {
    pub(super) fn new(directory: &str, leading_slash: bool) -> Self {
        let slash = if leading_slash { "/" } else { "" };
        Self { directory: format!("{slash}{}/", directory.trim_matches('/')) }
    }

    pub(super) fn directory(&self) -> &str {
        &self.directory
    }

    fn prepend_record_prefix(&self, name: &str) -> Vec<u8> {
        format!("{}record/{name}", self.directory).into_bytes()
    }

    fn prepend_marker_prefix(&self, name: &str) -> Vec<u8> {
        format!("{}mark/{name}", self.directory).into_bytes()
    }

    pub(super) fn record_etcd_key(&self, key: &str) -> Vec<u8> {
        self.prepend_record_prefix(key)
    }

    /// The etcd key of the marker of `key`. A marker alternates between two etcd keys, which end in the byte `suffix`,
    /// 0 or 1.
    pub(super) fn marker_etcd_key(&self, key: &str, suffix: u8) -> Vec<u8> {
        with_suffix(self.prepend_marker_prefix(key), suffix)
    }

    /// The range that covers both etcd keys that the marker of `key` can have.
    pub(super) fn marker_range(&self, key: &str) -> KeyRange {
        (self.marker_etcd_key(key, 0), self.marker_etcd_key(key, MARKER_SUFFIX_END))
    }

    /// The range that covers the markers of all keys.
    pub(super) fn all_markers_range(&self) -> KeyRange {
        (self.prepend_marker_prefix(""), prefix_upper_bound(self.prepend_marker_prefix("")))
    }

    /// The ranges of the records whose keys begin with `prefix` and come after `after`, and of their markers.
    pub(super) fn record_and_marker_scan_ranges(&self, prefix: &str, after: Option<&str>) -> [KeyRange; 2] {
        let after = after.filter(|after| *after >= prefix);
        let (record, mark) = match after {
            Some(after) => (
                with_suffix(self.prepend_record_prefix(after), 0),
                self.marker_etcd_key(after, MARKER_SUFFIX_END),
            ),
            None => (self.prepend_record_prefix(prefix), self.prepend_marker_prefix(prefix)),
        };
        [
            (record, prefix_upper_bound(self.prepend_record_prefix(prefix))),
            (mark, prefix_upper_bound(self.prepend_marker_prefix(prefix))),
        ]
    }

    pub(super) fn parse_record_etcd_key<'a>(&self, name: &'a [u8]) -> Option<&'a str> {
        std::str::from_utf8(name.strip_prefix(&*self.prepend_record_prefix(""))?).ok()
    }

    /// Splits a marker's etcd key into the lock key and the suffix byte.
    pub(super) fn parse_marker_etcd_key<'a>(&self, name: &'a [u8]) -> Option<(&'a str, u8)> {
        let (suffix, key) = name.strip_prefix(&*self.prepend_marker_prefix(""))?.split_last()?;
        Some((std::str::from_utf8(key).ok()?, *suffix))
    }
}

fn with_suffix(mut name: Vec<u8>, end: u8) -> Vec<u8> {
    name.push(end);
    name
}

/// The exclusive upper bound of the etcd keys that begin with `name`. Appending 255 works because UTF-8 never contains
/// that byte.
fn prefix_upper_bound(name: Vec<u8>) -> Vec<u8> {
    with_suffix(name, u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_and_marker_names_round_trip() {
        let codec = Codec::new("/app/locks/", false);
        assert_eq!(codec.parse_record_etcd_key(&codec.record_etcd_key("a/b")), Some("a/b"));
        assert_eq!(codec.parse_marker_etcd_key(&codec.marker_etcd_key("ü", 1)), Some(("ü", 1)));
        assert_eq!(codec.parse_record_etcd_key(&codec.marker_etcd_key("a", 0)), None);
    }

    #[test]
    fn scan_ranges_cover_only_keys_with_the_prefix_after_the_cursor() {
        let codec = Codec::new("x", false);
        let is_in = |(first, end): &KeyRange, name: &Vec<u8>| first <= name && name < end;
        for (prefix, after, inside, outside) in [
            ("", None, vec!["a", "🔒"], vec![]),
            ("a", None, vec!["a", "a ", "a🔒", "ab"], vec!["b", "A"]),
            ("a", Some("ab"), vec!["ab ", "abc", "ac"], vec!["a", "ab", "b"]),
            ("b", Some("a"), vec!["b", "bc"], vec!["a", "c"]),
        ] {
            let [records, marks] = codec.record_and_marker_scan_ranges(prefix, after);
            for (keys, wanted) in [(inside, true), (outside, false)] {
                for key in keys {
                    assert_eq!(
                        is_in(&records, &codec.record_etcd_key(key)),
                        wanted,
                        "{prefix} {after:?} {key}"
                    );
                    assert_eq!(
                        is_in(&marks, &codec.marker_etcd_key(key, 1)),
                        wanted,
                        "{prefix} {after:?} {key}"
                    );
                }
            }
        }
    }
}

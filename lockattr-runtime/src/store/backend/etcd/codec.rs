//! The etcd keys ("names") of records and markers.
//!
//! Invariant: a lock key appears verbatim in a name. Lock keys have no control characters, so one can terminate a key.

/// The first byte after those that terminate a marker's name.
const AFTER_MARKS: u8 = 2;

/// A half-open range of names.
type Range = (Vec<u8>, Vec<u8>);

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

    fn in_records(&self, name: &str) -> Vec<u8> {
        format!("{}record/{name}", self.directory).into_bytes()
    }

    fn in_marks(&self, name: &str) -> Vec<u8> {
        format!("{}mark/{name}", self.directory).into_bytes()
    }

    pub(super) fn record(&self, key: &str) -> Vec<u8> {
        self.in_records(key)
    }

    /// One of the two names that a key's marker alternates between.
    pub(super) fn mark(&self, key: &str, mark: u8) -> Vec<u8> {
        ended(self.in_marks(key), mark)
    }

    /// The range that covers both names of a key's marker.
    pub(super) fn marks(&self, key: &str) -> Range {
        (self.mark(key, 0), self.mark(key, AFTER_MARKS))
    }

    /// The range that covers the markers of all keys.
    pub(super) fn all_marks(&self) -> Range {
        (self.in_marks(""), after_all(self.in_marks("")))
    }

    /// The ranges of the records whose keys begin with `prefix` and come after `after`, and of their markers.
    pub(super) fn page(&self, prefix: &str, after: Option<&str>) -> [Range; 2] {
        let after = after.filter(|after| *after >= prefix);
        let (record, mark) = match after {
            Some(after) => (ended(self.in_records(after), 0), self.mark(after, AFTER_MARKS)),
            None => (self.in_records(prefix), self.in_marks(prefix)),
        };
        [(record, after_all(self.in_records(prefix))), (mark, after_all(self.in_marks(prefix)))]
    }

    pub(super) fn recorded<'a>(&self, name: &'a [u8]) -> Option<&'a str> {
        std::str::from_utf8(name.strip_prefix(&*self.in_records(""))?).ok()
    }

    /// The lock key of a marker, and which of its two names it has.
    pub(super) fn marked<'a>(&self, name: &'a [u8]) -> Option<(&'a str, u8)> {
        let (mark, key) = name.strip_prefix(&*self.in_marks(""))?.split_last()?;
        Some((std::str::from_utf8(key).ok()?, *mark))
    }
}

fn ended(mut name: Vec<u8>, end: u8) -> Vec<u8> {
    name.push(end);
    name
}

/// The first name after all that begin with `name`. No byte of UTF-8 is 255.
fn after_all(name: Vec<u8>) -> Vec<u8> {
    ended(name, u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_back() {
        let codec = Codec::new("/app/locks/", false);
        assert_eq!(codec.recorded(&codec.record("a/b")), Some("a/b"));
        assert_eq!(codec.marked(&codec.mark("ü", 1)), Some(("ü", 1)));
        assert_eq!(codec.recorded(&codec.mark("a", 0)), None);
    }

    #[test]
    fn a_page_begins_after_a_key_and_ends_with_the_prefix() {
        let codec = Codec::new("x", false);
        let is_in = |(first, end): &Range, name: &Vec<u8>| first <= name && name < end;
        for (prefix, after, inside, outside) in [
            ("", None, vec!["a", "🔒"], vec![]),
            ("a", None, vec!["a", "a ", "a🔒", "ab"], vec!["b", "A"]),
            ("a", Some("ab"), vec!["ab ", "abc", "ac"], vec!["a", "ab", "b"]),
            ("b", Some("a"), vec!["b", "bc"], vec!["a", "c"]),
        ] {
            let [records, marks] = codec.page(prefix, after);
            for (keys, wanted) in [(inside, true), (outside, false)] {
                for key in keys {
                    assert_eq!(is_in(&records, &codec.record(key)), wanted, "{prefix} {after:?} {key}");
                    assert_eq!(is_in(&marks, &codec.mark(key, 1)), wanted, "{prefix} {after:?} {key}");
                }
            }
        }
    }
}

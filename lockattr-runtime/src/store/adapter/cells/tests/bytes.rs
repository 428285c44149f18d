//! Tests of the record encoding.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use crate::lease::{Holder, Owner};
use crate::store::Change;
use crate::store::adapter::cells::format::{StoredRecord, decode, encode};
use crate::store::rules::queue::GrantQueue;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

fn sample_record() -> StoredRecord {
    let span = Duration::from_nanos;
    let record = RecordData {
        owner: None,
        last_owner: Some(Owner::from_uuid(Uuid::from_u128(7))),
        token: (1 << 53) - 1,
        expires: Some(Moment::from_nanos(9)),
        ttl: span(2),
        granted: Moment::from_nanos(3),
        granted_wall: span(4),
        window_end: span(5),
        idle_since: span(6),
        holder: Arc::new(Holder::new("web 1", 8, "account:{id} – ü\nof two \n")),
        queue: GrantQueue::default(),
    };
    StoredRecord { stamp: Uuid::from_u128(1), at: Moment::from_nanos(10), record }
}

/// Stored records must stay readable: changing this string requires a new format version.
#[test]
fn the_version_1_encoding_is_stable() {
    let (stamp, last) = (format!("{:032x}", 1), format!("{:032x}", 7));
    let text = format!(
        "lockattr 1 {stamp} 10 - {last} 9007199254740991 9 2 3 4 5 6 8 web 1\naccount:{{id}} – ü\nof two \n"
    );
    assert_eq!(String::from_utf8(encode(&sample_record())).unwrap(), text);
    assert_eq!(decode(text.as_bytes()).unwrap(), sample_record());
    let mut free = sample_record();
    (free.record.expires, free.record.holder) = (None, Arc::default());
    assert_eq!(decode(&encode(&free)).unwrap(), free);
    assert_eq!(decode(b"").unwrap().record, RecordData::default());
}

#[test]
fn foreign_or_corrupt_bytes_are_rejected() {
    let first = String::from_utf8(encode(&sample_record())).unwrap();
    for (bytes, word) in [
        (first.replacen(" 1 ", " 2 ", 1).into_bytes(), "has format 2, but this version reads format 1"),
        (first.replacen(" 10 ", " ten ", 1).into_bytes(), "corrupt"),
        (first.lines().next().unwrap().as_bytes().to_vec(), "corrupt"),
        (b"lockattr".to_vec(), "did not write"),
        (b"{}".to_vec(), "did not write"),
        (vec![0xFF, 0], "did not write"),
    ] {
        let why = decode(&bytes).unwrap_err().source().unwrap().to_string();
        assert!(why.contains(word), "{why}");
    }
}

#[test]
fn debug_output_omits_the_owner() {
    let bytes = encode(&sample_record());
    let change = Change::new(&bytes, None, false);
    let shown = format!("{change:?} {:?}", crate::store::Cell::new(bytes.clone(), 1));
    assert!(shown.contains(&bytes.len().to_string()) && !shown.contains("lockattr"), "{shown}");
}

#[test]
fn a_time_beyond_the_range_of_the_format_is_clamped() {
    let mut distant = sample_record();
    distant.record.idle_since = Duration::MAX;
    assert_eq!(decode(&encode(&distant)).unwrap().record.idle_since, Duration::from_nanos(u64::MAX));
}

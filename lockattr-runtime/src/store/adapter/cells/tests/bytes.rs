//! Tests of the record encoding.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use crate::lease::{Holder, Owner};
use crate::store::Change;
use crate::store::adapter::cells::format::{Written, read, write};
use crate::store::rules::queue::GrantQueue;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

fn written() -> Written {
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
    Written { stamp: Uuid::from_u128(1), at: Moment::from_nanos(10), record }
}

/// Stored records must stay readable: changing this string requires a new format version.
#[test]
fn the_first_format_stays_as_it_is() {
    let (stamp, last) = (format!("{:032x}", 1), format!("{:032x}", 7));
    let text = format!(
        "lockattr 1 {stamp} 10 - {last} 9007199254740991 9 2 3 4 5 6 8 web 1\naccount:{{id}} – ü\nof two \n"
    );
    assert_eq!(String::from_utf8(write(&written())).unwrap(), text);
    assert_eq!(read(text.as_bytes()).unwrap(), written());
    let mut free = written();
    (free.record.expires, free.record.holder) = (None, Arc::default());
    assert_eq!(read(&write(&free)).unwrap(), free);
    assert_eq!(read(b"").unwrap().record, RecordData::default());
}

#[test]
fn other_bytes_are_refused() {
    let first = String::from_utf8(write(&written())).unwrap();
    for (bytes, word) in [
        (first.replacen(" 1 ", " 2 ", 1).into_bytes(), "has format 2, but this version reads format 1"),
        (first.replacen(" 10 ", " ten ", 1).into_bytes(), "corrupt"),
        (first.lines().next().unwrap().as_bytes().to_vec(), "corrupt"),
        (b"lockattr".to_vec(), "did not write"),
        (b"{}".to_vec(), "did not write"),
        (vec![0xFF, 0], "did not write"),
    ] {
        let why = read(&bytes).unwrap_err().source().unwrap().to_string();
        assert!(why.contains(word), "{why}");
    }
}

#[test]
fn the_owner_is_in_no_debug_text() {
    let bytes = write(&written());
    let change = Change::new(&bytes, None, false);
    let shown = format!("{change:?} {:?}", crate::store::Cell::new(bytes.clone(), 1));
    assert!(shown.contains(&bytes.len().to_string()) && !shown.contains("lockattr"), "{shown}");
}

#[test]
fn a_time_beyond_the_range_of_the_format_is_clamped() {
    let mut distant = written();
    distant.record.idle_since = Duration::MAX;
    assert_eq!(read(&write(&distant)).unwrap().record.idle_since, Duration::from_nanos(u64::MAX));
}

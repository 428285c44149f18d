//! Large rate limits, whose minimum holds are merged.

use std::collections::VecDeque;

use super::*;
use crate::rt::random;
use crate::store::rules::group::edit::Edit;
use crate::store::rules::group::{aging, encoding::BUCKET_LABEL};

const HOUR: Duration = Duration::from_hours(1);

fn permit(count: u32) -> Lease {
    Lease { mode: Mode::Permits(count.try_into().unwrap()), ..lease() }
}

fn after(time: Duration) -> ClockReading {
    ClockReading { now: at(0).now + time, wall: at(0).wall + time }
}

/// Makes one call, and returns whether it was admitted.
fn call(record: &mut RecordData, permits: u32, at: ClockReading) -> bool {
    let lease = permit(permits);
    let is_granted = matches!(apply(record, Acquire(&lease), at), Acquired::Granted { .. });
    is_granted && apply(record, Release(&lease, Some(HOUR)), at) == Released::Released
}

fn with_holds(holds: u32, permits: u32) -> RecordData {
    let mut record = RecordData::default();
    (0..holds).for_each(|second| assert!(call(&mut record, permits, at(second))));
    record
}

#[test]
fn only_a_key_with_over_64_holds_has_buckets() {
    assert!(!with_holds(64, 500).holder.label.contains(BUCKET_LABEL));
    assert!(with_holds(65, 500).holder.label.contains(BUCKET_LABEL));
}

#[test]
fn a_permit_returns_at_most_a_thirty_second_late_and_the_record_stays_small() {
    let usual_size = with_holds(64, 500).holder.label.len();
    for permits in [65, 500, 5000] {
        let (mut record, mut grants) = (RecordData::default(), VecDeque::new());
        let (mut time, mut seed) = (Duration::ZERO, u64::from(permits));

        // On average, the callers come a little faster than the limit allows.
        while time < 2 * HOUR {
            time += HOUR / permits * u32::try_from(random::next(&mut seed) % 180).unwrap() / 100;
            let since =
                |length: Duration| grants.len() - grants.partition_point(|grant| *grant + length <= time);
            let (certain, possible) = (since(HOUR), since(HOUR + HOUR / 32));

            if call(&mut record, permits, after(time)) {
                assert!(certain < permits as usize, "too many at {time:?}");
                grants.push_back(time);
            } else {
                assert!(possible >= permits as usize, "too few at {time:?}");
            }
            assert!(record.holder.label.len() < 2 * usual_size, "{permits}: {}", record.holder.label);
        }
    }
}

#[test]
fn buckets_admit_no_reader_or_writer_and_end_with_their_last_hold() {
    let mut record = with_holds(100, 500);
    let reader = Lease { mode: Mode::Shared, ..lease() };
    assert!(!matches!(apply(&mut record, Acquire(&reader), at(100)), Acquired::Granted { .. }));
    assert_eq!(expect_held(&mut record, &lease(), at(3698)), SECOND);

    assert!(call(&mut record, 500, at(3699)));
    assert!(record.holder.label.lines().count() == 2 && record.holder.label.contains(" 500 "));
}

/// The record's clock stands still, as it nearly does under frequent writes to a store without a clock.
#[test]
fn buckets_also_end_by_the_wall_clock() {
    let mut record = RecordData::default();
    let wall = |second| ClockReading { now: at(0).now, ..at(second) };
    (0..200).for_each(|call_number| assert!(call(&mut record, 200, wall(call_number * 10))));

    for (second, free) in [(3599, 0..=0), (4600, 89..=101)] {
        let mut record = record.clone();
        record.idle_since = Duration::MAX;
        aging::prune_min_holds(&mut record, wall(second));
        let admitted = (0..200).take_while(|_| call(&mut record, 200, wall(second))).count();
        assert!(free.contains(&admitted), "{second}: {admitted}");
    }
}

#[test]
fn an_edit_counts_the_buckets_and_fails_after_a_merge() {
    let before = with_holds(70, 71);
    let (mut granted, joiner) = (before.clone(), permit(71));
    expect_grant(&mut granted, &joiner, at(70));
    let edit = Edit::between(&before, &granted, &[&joiner], at(70).now).unwrap();
    assert_eq!(edit.limit as usize, granted.holder.label.lines().count() - 1, "it takes the last permit");

    let mut merged = before.clone();
    (70..110).for_each(|second| assert!(call(&mut merged, 500, at(second))));
    assert!(before.holder.label.starts_with(&format!("{} ", edit.head)));
    assert!(!merged.holder.label.starts_with(&format!("{} ", edit.head)));
}

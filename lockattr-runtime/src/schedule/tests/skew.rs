//! Calls from hosts whose clocks differ from the store's.

use std::time::Duration;

use jiff::Timestamp;

use super::{helsinki, time};
use crate::lease::{Acquired, Lease, Owner};
use crate::schedule::window::{MAX_EARLY_START, duration_between};
use crate::schedule::{Schedule, Window};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::ops::{Acquire, Release, step};
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

const SECOND: Duration = Duration::from_secs(1);
const SCHEDULED_TIMES: usize = 8;
const CALLS_PER_BOUNDARY: usize = 12;

/// A linear congruential generator.
struct Random(u64);

impl Random {
    /// A time within `limit` of `center`. Half of the results are at the limit, where mistakes are most likely.
    fn time_around(&mut self, center: Timestamp, limit: Duration) -> Timestamp {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let thousandths = u32::try_from(self.0 >> 32).unwrap() % 4000;
        center - limit + limit * (thousandths.clamp(1000, 3000) - 1000) / 1000
    }
}

/// Acquires and releases the key at `store_time`, and returns whether it was granted.
fn try_run(record: &mut RecordData, window: Window, store_time: Timestamp) -> bool {
    let wall = duration_between(Timestamp::UNIX_EPOCH, store_time);
    let at = ClockReading { now: Moment::from_nanos(0) + wall, wall };
    let lease = Lease {
        once_per: Some(window.length),
        window_offset: window.offset,
        ..Lease::new("job", Owner::random(), SECOND)
    };
    let is_granted = matches!(step(record, Acquire(&lease), at).unwrap().0, Acquired::Granted { .. });
    if is_granted {
        step(record, Release(&lease, None), at).unwrap();
    }
    is_granted
}

/// The number of runs for each scheduled time after `from`, if hosts call on time and all around each boundary.
fn run_counts(schedule: &Schedule, from: Timestamp, random: &mut Random) -> Vec<usize> {
    let times: Vec<_> =
        std::iter::successors(schedule.next_run_after(from), |time| schedule.next_run_after(*time))
            .take(SCHEDULED_TIMES + 2)
            .collect();

    let (mut boundaries, mut host_times) = (Vec::new(), Vec::new());
    for (&previous, &scheduled) in times.iter().zip(&times[1..]) {
        let early_start = (duration_between(previous, scheduled) / 4).min(MAX_EARLY_START);
        let boundary = scheduled - early_start;
        boundaries.push(boundary);
        host_times.push(scheduled);
        for reach in [early_start, early_start * 2] {
            host_times.extend((0..CALLS_PER_BOUNDARY / 2).map(|_| random.time_around(boundary, reach)));
        }
    }

    let mut calls: Vec<_> = host_times
        .into_iter()
        .map(|host_time| {
            let window = schedule.window_at(host_time).unwrap();
            (random.time_around(host_time, window.allowance), window)
        })
        .collect();
    calls.sort_by_key(|(store_time, _)| *store_time);

    let mut record = RecordData::default();
    calls.retain(|(store_time, window)| try_run(&mut record, *window, *store_time));

    let runs_between = |(start, end): (&Timestamp, &Timestamp)| {
        calls.iter().filter(|(store_time, _)| (*start..*end).contains(store_time)).count()
    };
    boundaries.iter().zip(&boundaries[1..]).map(runs_between).collect()
}

#[test]
fn skew_within_the_allowance_gives_exactly_one_run_per_scheduled_time() {
    let expressions = [
        "30 3 * * *", "0 9,17 * * 1-5", "0,1,2 3 * * *", "*/7 * * * *", "0 */5 * * *", "0,1,9 * * * * *",
        "0,2 0 3,4 * * *", "0 0 1,2,31 * *",
    ];
    // Days and minutes before each clock change.
    let starts =
        ["2027-03-25T00:00:00Z", "2027-03-28T00:58:00Z", "2027-10-28T00:00:00Z", "2027-10-31T00:58:00Z"];
    for expression in expressions {
        let schedule = helsinki(expression).unwrap();
        for from in starts {
            for seed in 0..3 {
                let counts = run_counts(&schedule, time(from), &mut Random(seed));
                assert_eq!(counts, [1; SCHEDULED_TIMES], "`{expression}` from {from}, seed {seed}");
            }
        }
    }
}

#[test]
fn a_call_near_a_boundary_uses_the_longer_of_the_two_windows() {
    // The windows start at 02:59:30 and 03:00:45 in Helsinki.
    let schedule = helsinki("0,1 3 * * *").unwrap();
    let (short, long) = (75, 24 * 3600 - 75);
    for (now, is_near_boundary, length, since_start, until_end, since_scheduled_time) in [
        ("00:58:59", false, long, long - 31, 31, long - 46),
        ("00:59:00", true, long, long - 30, 30, long - 45),
        ("00:59:59", true, long, 29, 46, 0),
        ("01:00:00", false, short, 30, 45, 0),
        ("01:00:29", false, short, 59, 16, 29),
        ("01:00:30", true, long, 60, 15, 30),
        ("01:01:00", false, long, 15, long - 15, 0),
    ] {
        let window = schedule.window_at(time(&format!("2027-01-10T{now}Z"))).unwrap();
        assert_eq!((window.is_near_boundary, window.allowance), (is_near_boundary, SECOND * 15), "{now}");
        assert_eq!(
            [window.length, window.since_start, window.until_end, window.since_scheduled_time],
            [length, since_start, until_end, since_scheduled_time].map(Duration::from_secs),
            "{now}"
        );
    }
}

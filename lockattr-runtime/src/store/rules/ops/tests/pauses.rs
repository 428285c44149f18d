//! What a pause changes in a record, and what it refuses.

use super::*;
use crate::lease::{Paused, Reopened, RunOutcome};

/// The first window ends at 40 seconds.
fn job(is_provisional: bool) -> Lease {
    let owner = if is_provisional { Owner::random().into_provisional() } else { Owner::random() };
    Lease { owner, once_per: Some(SECOND * 60), ..lease() }
}

fn released(run: &Lease, keep: Option<Duration>) -> RecordData {
    let mut record = RecordData::default();
    expect_grant(&mut record, run, at(0));
    apply(&mut record, Release(run, keep), at(0));
    record
}

fn pause(record: &mut RecordData, seconds: u32, at: ClockReading) -> Paused {
    apply(record, Pause(&"k".into(), SECOND * seconds), at)
}

#[test]
fn a_pause_changes_three_fields_and_ends_on_time() {
    let before = released(&job(true), None);
    let mut record = before.clone();
    assert_eq!(pause(&mut record, 500, at(1)), Paused::Changed);
    assert_eq!(pause(&mut record, 98, at(2)), Paused::Changed);
    let end = at(100);
    assert_eq!(
        record,
        RecordData { expires: Some(end.now), ttl: SECOND * 90_098, idle_since: end.wall, ..before }
    );

    let next = Lease { lock_delay: TTL, ..job(true) };
    assert_eq!(
        apply(&mut record, Acquire(&next), at(99)),
        Acquired::taken(SECOND, None, TakenReason::Paused)
    );
    assert!(!record.is_collectable(Duration::ZERO, at(99)));

    assert_eq!(pause(&mut record, 0, end), Paused::NotPaused);
    expect_grant(&mut record, &next, end);
}

#[test]
fn a_resume_wakes_the_waiters_and_keeps_the_success() {
    let mut record = released(&job(true), None);
    pause(&mut record, 100, at(1));

    let resumed = step(&mut record, Pause(&"k".into(), Duration::ZERO), at(2)).unwrap();
    assert_eq!(resumed, (Paused::Changed, Some(WatchEvent::Freed("k".into()))));
    assert_eq!(record.last_run(at(2)).unwrap().outcome, RunOutcome::Succeeded);
    assert_eq!(expect_held(&mut record, &job(true), at(2)), SECOND * 38);
}

#[test]
fn a_refusal_changes_nothing() {
    let mut running = RecordData::default();
    expect_grant(&mut running, &job(true), at(0));
    let mut read = released(&job(true), None);
    expect_grant(&mut read, &Lease { mode: Mode::Shared, ..lease() }, at(1));

    for (before, paused, resumed) in [
        (RecordData::default(), Paused::NoWindow, Paused::NoWindow),
        (released(&lease(), Some(SECOND * 100_000)), Paused::NoWindow, Paused::NoWindow),
        (read, Paused::NoWindow, Paused::NoWindow),
        (running, Paused::Held, Paused::NotPaused),
        (released(&job(true), Some(SECOND * 90_000)), Paused::Held, Paused::NotPaused),
    ] {
        let mut record = before.clone();
        assert_eq!(pause(&mut record, 100, at(2)), paused);
        assert_eq!(pause(&mut record, 0, at(2)), resumed);
        assert_eq!(record, before);
        assert!(!record.has_pause_mark());
    }
}

#[test]
fn other_commands_leave_a_pause_and_its_run_alone() {
    let mut record = released(&job(true), None);
    pause(&mut record, 9, at(1));
    let before = record.clone();
    let token = FencingToken::new(record.token);

    assert_eq!(apply(&mut record, Reopen(token), at(9)), Reopened::Paused);
    assert_eq!(apply(&mut record, ForceRelease(&"k".into(), token), at(9)), Forced::Paused);
    assert_eq!(apply(&mut record, ForceRelease(&"k".into(), token), at(10)), Forced::StaleToken);
    assert_eq!(record, before);
    assert_eq!(apply(&mut record, Reopen(token), at(10)), Reopened::Reopened);
}

#[test]
fn a_crash_stays_unfinished_and_reruns_only_if_provisional() {
    for (is_provisional, outcome) in [(true, RunOutcome::Failed), (false, RunOutcome::ForceReleased)] {
        let mut record = RecordData::default();
        let crashed = job(is_provisional);
        expect_grant(&mut record, &crashed, at(0));
        assert_eq!(Pause(&"k".into(), TTL).response_while_pinned(&record), Some(Paused::Held));
        assert_eq!(pause(&mut record, 5, at(10)), Paused::Changed);

        let late = apply(&mut record, Release(&Lease { is_success: true, ..crashed }, None), at(11));
        assert_eq!(late == Released::NotHeld, is_provisional);

        let run = record.last_run(at(15)).unwrap();
        assert_eq!((run.outcome, run.age), (outcome, SECOND * 15));
        let next = apply(&mut record, Acquire(&job(true)), at(15));
        assert_eq!(matches!(next, Acquired::Granted { .. }), is_provisional);
    }
}

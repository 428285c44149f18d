//! How a run's outcome is written to its record, and read from it.

use std::time::UNIX_EPOCH;

use super::*;
use crate::lease::Holder;
use crate::lease::RunOutcome::{self, Expired, Failed, ForceReleased, Running, Succeeded, Unknown};

/// An ordinary owner, a reporting one and a provisional one.
fn owners() -> [Owner; 3] {
    [Owner::random(), Owner::random().into_reporting(), Owner::random().into_provisional()]
}

fn started(owner: Owner) -> (RecordData, Lease) {
    let run = Lease { owner, once_per: Some(SECOND * 60), ..lease() };
    let mut record = RecordData::default();
    expect_grant(&mut record, &run, at(0));
    (record, run)
}

fn released(owner: Owner, is_success: bool) -> RecordData {
    let (mut record, run) = started(owner);
    let is_unused = owner.is_provisional() && !is_success;
    apply(&mut record, Release(&Lease { is_unused, is_success, ..run }, None), at(0));
    record
}

fn outcome(record: &RecordData, at: ClockReading) -> RunOutcome {
    record.last_run(at).unwrap().outcome
}

#[test]
fn a_release_records_the_outcome_unless_its_owner_is_ordinary() {
    for (is_success, expected) in [(true, Succeeded), (false, Failed)] {
        let runs = owners().map(|owner| released(owner, is_success).last_run(at(0)).unwrap());

        assert_eq!(
            runs.map(|run| (run.outcome, run.records_outcome, run.is_provisional)),
            [(Unknown, false, false), (expected, true, false), (expected, true, true)]
        );
    }
}

#[test]
fn an_unreleased_run_is_running_until_it_expires() {
    for owner in owners() {
        let (record, _) = started(owner);

        assert_eq!([at(9), at(10)].map(|at| outcome(&record, at)), [Running, Expired]);
    }
}

#[test]
fn a_raised_token_counts_only_for_its_kind_of_owner() {
    for (raised_by, window_left, expected) in [
        (0, SECOND, [Unknown, Unknown, Succeeded]),
        (1, SECOND, [ForceReleased; 3]),
        (1, Duration::ZERO, [Unknown, Unknown, ForceReleased]),
        (2, SECOND, [Unknown; 3]),
        (64, SECOND, [Unknown, Succeeded, Unknown]),
        (128, SECOND, [Unknown, Failed, Unknown]),
        (1000, SECOND, [Unknown, Unknown, Failed]),
        (1001, SECOND, [Unknown; 3]),
    ] {
        let outcomes = owners().map(|owner| {
            let mut record = released(owner, true);
            record.token = saturating_micros(record.granted_wall) + raised_by;
            record.window_end = record.granted_wall + window_left;
            outcome(&record, at(0))
        });

        assert_eq!(outcomes, expected, "{raised_by}, {window_left:?}");
    }
}

#[test]
fn a_run_keeps_its_start_however_it_ends() {
    let [_, reporting, provisional] = owners();
    let mut reopened = released(provisional, true);
    let token = FencingToken::new(reopened.token);
    apply(&mut reopened, Reopen(token), at(1));

    for (record, expected) in [
        (released(reporting, true), (Succeeded, 5_000_000)),
        (released(provisional, false), (Failed, 5_000_000)),
        // Only the token still has the start, and reopening has raised it.
        (reopened, (Unknown, 4_999_999)),
    ] {
        let run = record.last_run(at(5)).unwrap();
        assert_eq!((run.outcome, run.age.as_micros()), expected);
    }
}

#[test]
fn a_run_names_its_holder_and_its_pause() {
    let mut record = released(Owner::random(), true);
    record.holder = Arc::default();
    let run = record.last_run(at(1)).unwrap();
    assert_eq!((run.holder, run.paused_until), (None, None));

    record.holder = Arc::new(Holder { pid: 7, ..Holder::default() });
    apply(&mut record, Pause(&"k".into(), SECOND), at(1));

    let run = record.last_run(at(1)).unwrap();
    assert_eq!((run.holder, run.paused_until), (Some(record.holder), Some(UNIX_EPOCH + at(2).wall)));
}

#[test]
fn a_cancelled_run_that_was_never_released_does_not_read_as_a_crash() {
    for (owner, expected) in owners().into_iter().zip([Unknown, Failed, Failed]) {
        let (mut record, run) = started(owner);
        apply(&mut record, Release(&run.clone_settling_for(SECOND), None), at(0));
        assert_eq!(outcome(&record, at(2)), expected);
    }
}

#[test]
fn a_run_reports_the_end_of_its_window_and_its_own_success() {
    let mut run = released(Owner::random().into_reporting(), true).last_run(at(1)).unwrap();
    run.read_history();
    assert_eq!((run.window_end, run.last_success), (at(40).wall, Some(UNIX_EPOCH + at(0).wall)));
}

#[test]
fn an_extra_run_records_its_success_although_its_token_is_ahead_of_the_clock() {
    let mut record = released(Owner::random().into_reporting(), false);
    let extra = Lease { owner: Owner::random().into_reporting(), ..lease() };
    expect_grant(&mut record, &extra, at(0));
    apply(&mut record, Release(&Lease { is_success: true, ..extra }, None), at(1));
    assert_eq!(outcome(&record, at(1)), Succeeded);
}

#[test]
fn a_cancelled_call_whose_token_is_one_ahead_does_not_read_as_force_released() {
    let (mut record, call) = (released(Owner::random(), true), lease());
    expect_grant(&mut record, &call, at(0));
    apply(&mut record, Release(&call.clone_settling_for(SECOND), None), at(0));
    assert_eq!(outcome(&record, at(2)), Unknown);
}

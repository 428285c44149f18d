//! Whether a rejected request is told that its work is done.

use super::*;
use crate::lease::Holder;

const MINUTE: Duration = Duration::from_secs(60);

/// The first window ends at 40 seconds.
fn job(is_provisional: bool) -> Lease {
    let owner = if is_provisional { Owner::random().into_provisional() } else { Owner::random() };
    Lease { owner, once_per: Some(MINUTE), ..lease() }
}

fn is_done(record: &mut RecordData, lease: &Lease, at: ClockReading) -> bool {
    expect_held(record, lease, at);
    apply(record, Acquire(lease), at).hints().blocking_run.is_some_and(|run| run.is_done)
}

#[test]
fn a_run_must_have_ended_in_order_and_with_rerun_failed_have_succeeded() {
    for case @ (was_provisional, is_released, is_provisional, expected) in [
        (false, true, false, true),
        (false, false, false, false),
        (false, true, true, false),
        (true, true, true, true),
        (true, false, false, false),
    ] {
        let mut record = RecordData::default();
        let run = job(was_provisional);
        expect_grant(&mut record, &run, at(0));
        if is_released {
            apply(&mut record, Release(&run, None), at(1));
        }
        assert_eq!(is_done(&mut record, &job(is_provisional), at(20)), expected, "{case:?}");
    }
}

#[test]
fn a_minimum_hold_from_an_earlier_window_is_not_this_windows_work() {
    let mut record = RecordData::default();
    let run = job(false);
    expect_grant(&mut record, &run, at(0));
    apply(&mut record, Release(&run, Some(MINUTE)), at(1));
    assert!(is_done(&mut record, &job(false), at(39)));
    assert!(!is_done(&mut record, &job(false), at(40)));
    assert!(is_done(&mut record, &lease(), at(40)));
}

#[test]
fn a_window_that_a_reader_has_used_is_done_only_if_the_job_ran_in_it() {
    for case @ (has_run, is_provisional, expected) in
        [(true, false, true), (true, true, false), (false, false, false), (false, true, false)]
    {
        let mut record = RecordData::default();
        let run = job(false);
        let reader = Lease { mode: Mode::Shared, ..lease() };

        if has_run {
            expect_grant(&mut record, &run, at(0));
            apply(&mut record, Release(&run, None), at(1));
        }
        expect_grant(&mut record, &reader, at(2));
        apply(&mut record, Release(&reader, None), at(2));

        assert_eq!(is_done(&mut record, &job(is_provisional), at(2)), expected, "{case:?}");
    }
}

#[test]
fn only_a_minimum_hold_passes_for_the_first_run_of_a_job() {
    for min_hold in [None, Some(SECOND)] {
        let mut record = RecordData::default();
        let holder = lease();
        expect_grant(&mut record, &holder, at(0));
        apply(&mut record, Release(&holder, min_hold), at(0));

        let first_run = Lease { owner: Owner::random().into_reporting(), ..job(false) };
        assert_eq!(is_done(&mut record, &first_run, at(2)), min_hold.is_some());
    }
}

#[test]
fn a_semaphores_work_is_done_only_if_every_permit_is_in_a_minimum_hold() {
    let permit = || Lease { mode: Mode::Permits(2.try_into().unwrap()), ..lease() };
    let mut record = RecordData::default();
    let first = permit();
    let second = permit();

    expect_grant(&mut record, &first, at(0));
    apply(&mut record, Release(&first, Some(MINUTE)), at(0));
    expect_held(&mut record, &Lease { waits: SECOND, ..lease() }, at(0));
    assert!(!is_done(&mut record, &permit(), at(0)), "the other permit is kept for a writer");
    expect_grant(&mut record, &second, at(1));
    assert!(!is_done(&mut record, &permit(), at(1)), "the other permit is held");
    apply(&mut record, Release(&second, Some(MINUTE)), at(2));
    assert!(is_done(&mut record, &permit(), at(2)));
}

#[test]
fn a_plain_call_does_not_use_the_window_after_a_run() {
    let mut record = RecordData::default();
    for (call, seconds) in [(job(false), 0), (lease(), 41)] {
        expect_grant(&mut record, &call, at(seconds));
        apply(&mut record, Release(&call, None), at(seconds));
    }
    expect_grant(&mut record, &job(false), at(42));
}

#[test]
fn an_extra_run_that_fails_does_not_undo_the_success_in_its_window() {
    let mut record = RecordData::default();
    let holder = Holder::new("host", 7, format!("job [lockattr: last success {}]", at(0).wall.as_secs()));
    let extra = Lease { owner: Owner::random().into_reporting(), holder: Arc::new(holder), ..lease() };
    for (run, is_success, seconds) in [(job(true), true, 0), (extra, false, 1)] {
        expect_grant(&mut record, &run, at(seconds));
        apply(&mut record, Release(&Lease { is_success, ..run }, None), at(seconds));
    }

    let run = apply(&mut record, Acquire(&job(true)), at(2)).hints().blocking_run.unwrap();
    assert!(run.is_done && run.has_failed, "{run:?}");
}

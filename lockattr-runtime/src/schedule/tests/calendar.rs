//! The ticks of a schedule, on a simulated wall clock.

use super::*;

const NIGHTLY: &str = "30 2 * * *";

/// A process that sleeps as long as its calendar says.
struct Process {
    calendar: Calendar,
    now: Timestamp,
}

impl Process {
    fn start(expression: &str, now: &str) -> Self {
        Self { calendar: Calendar::new(helsinki(expression).unwrap(), time(now)), now: time(now) }
    }

    fn tick(&mut self) -> Timestamp {
        loop {
            match self.calendar.poll(self.now) {
                Due::Now(scheduled) => {
                    assert!(scheduled <= self.now);
                    return scheduled;
                }
                Due::After(delay) => self.now += delay.min(HOUR / 4),
            }
        }
    }

    /// Sets the clock, as a long run, a suspend or an administrator does, and returns the next tick.
    fn tick_from(&mut self, now: &str) -> Timestamp {
        self.now = time(now);
        self.tick()
    }
}

#[test]
fn each_window_has_one_tick_when_the_clocks_change() {
    for start in ["2026-03-27T12:00Z", "2026-10-23T12:00Z"] {
        for expression in ["30 3 * * *", "0 4 * * *", "*/20 * * * *", "0 */2 * * *", "15 30 3 * * 0"] {
            let schedule = helsinki(expression).unwrap();
            let mut process = Process::start(expression, start);
            let mut end = window_bounds(&schedule, process.tick()).1;
            while process.now < time(start) + 96 * HOUR {
                let before = process.now;
                let tick = process.tick();
                assert_eq!(schedule.next_after(before.try_into().unwrap()), tick.try_into().ok());
                let (next_start, next_end) = window_bounds(&schedule, tick);
                assert_eq!((tick, next_start), (process.now, end), "{expression}");
                end = next_end;
            }
        }
    }
}

#[test]
fn only_an_allowance_makes_a_new_process_tick_at_once() {
    for (allowance, first) in [
        (Duration::ZERO, "2026-01-11T00:30Z"),
        (HOUR / 2, "2026-01-11T00:30Z"),
        (2 * HOUR, "2026-01-10T00:30Z"),
        (Duration::MAX, "2026-01-10T00:30Z"),
    ] {
        let mut process = Process::start(NIGHTLY, "2026-01-10T01:30Z");
        process.calendar.start_earlier(allowance);
        assert_eq!(process.tick(), time(first));
        assert_eq!(process.tick(), time(first) + 24 * HOUR);
    }
}

#[test]
fn missed_times_give_one_late_tick() {
    let mut process = Process::start(NIGHTLY, "2026-01-10T00:00Z");
    assert_eq!(process.tick_from("2026-01-15T12:00Z"), time("2026-01-15T00:30Z"));
    assert_eq!(process.now, time("2026-01-15T12:00Z"));
    assert_eq!(process.tick(), time("2026-01-16T00:30Z"));
}

#[test]
fn a_late_tick_never_uses_the_next_window() {
    // First `max_wait` is zero, and then it is that of the next window.
    for now in ["2026-01-11T00:29:10Z", "2026-01-11T00:29:50Z"] {
        let mut process = Process::start(NIGHTLY, "2026-01-10T00:00Z");
        assert_eq!(process.tick_from(now), time("2026-01-11T00:30Z"));
    }
}

#[test]
fn a_step_back_repeats_ticks_only_if_it_exceeds_a_period() {
    let mut process = Process::start(NIGHTLY, "2026-01-10T00:00Z");
    assert_eq!(process.tick(), time("2026-01-10T00:30Z"));
    assert_eq!(process.tick_from("2026-01-09T02:00Z"), time("2026-01-11T00:30Z"));
    assert_eq!(process.tick_from("2026-01-10T00:00Z"), time("2026-01-10T00:30Z"));
    assert_eq!(process.tick_from("2020-01-01T12:00Z"), time("2020-01-02T00:30Z"));
}

#[test]
fn a_clock_that_was_ahead_at_the_start_skips_no_time() {
    for noticed_at in ["2026-01-10T00:00Z", "2026-01-10T00:30:15Z"] {
        let mut process = Process::start(NIGHTLY, "2026-01-10T03:00Z");
        assert_eq!(process.tick_from(noticed_at), time("2026-01-10T00:30Z"));
    }
}

#[test]
fn only_times_that_pass_without_a_tick_are_missed() {
    for (now, missed) in [
        ("2026-01-11T00:00Z", None),
        // It gets a late tick.
        ("2026-01-11T12:00Z", None),
        ("2026-01-12T00:29:50Z", Some("2026-01-11T00:30Z")),
        ("2026-01-15T12:00Z", Some("2026-01-11T00:30Z")),
        // Steps back.
        ("2026-01-10T00:00Z", None),
        ("2020-01-01T12:00Z", None),
    ] {
        for allowance in [Duration::ZERO, Duration::MAX] {
            let mut process = Process::start(NIGHTLY, "2026-01-10T12:00Z");
            process.calendar.start_earlier(allowance);
            process.tick_from(now);
            assert_eq!(process.calendar.take_missed(), missed.map(time), "{now}");
            process.tick();
            assert_eq!(process.calendar.take_missed(), None, "{now}");
        }
    }
}

#[test]
fn a_time_owns_its_window_from_its_early_start_until_the_wait_ends() {
    let schedule = helsinki(NIGHTLY).unwrap();
    let max_wait =
        |now| schedule.window_for(time("2026-01-10T00:30Z"), time(now)).map(|window| window.max_wait);
    assert_eq!(max_wait("2026-01-10T00:29:29Z"), None);
    assert!(max_wait("2026-01-10T00:29:31Z").is_some());
    assert_eq!(max_wait("2026-01-10T23:29Z"), Some(HOUR));
    assert_eq!(max_wait("2026-01-11T00:29Z"), None);
    assert_eq!(max_wait("2026-01-11T00:29:50Z"), None);
}

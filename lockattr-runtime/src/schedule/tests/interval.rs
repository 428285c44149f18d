//! `Schedule::every`.

use super::*;

#[test]
fn an_interval_survives_its_text() {
    for (text, period, offset, printed) in [
        ("@every 90m", 5400, 0, "@every 1h30m"),
        (" @EVERY 1", 1, 0, "@every 1s"),
        ("@every 2w + 4d 3h", 14 * 86_400, 99 * 3600, "@every 14d +4d3h"),
        ("CRON_TZ=Etc/UTC @every 366d +1s", 366 * 86_400, 1, "@every 366d +1s"),
    ] {
        let schedule = Schedule::every_with_offset(Duration::from_secs(period), Duration::from_secs(offset));
        assert_eq!(text.parse(), schedule, "{text}");
        assert_eq!(Schedule::with_time_zone(printed, "UTC"), schedule, "{text}");
        assert_eq!(format!("{:#}", schedule.unwrap()), printed);
    }
}

#[test]
fn an_interval_out_of_bounds_or_with_a_zone_is_refused() {
    for (text, reason) in [
        ("@every", "expected a number"),
        ("@every 1mo", "no months"),
        ("@every 0s", "the period"),
        ("@every 1500ms", "the period"),
        ("@every 366d 1s", "the period"),
        ("@every 1h +1h", "the offset"),
        ("@every 1h +0.5", "the offset"),
        ("TZ=Europe/Berlin @every 1d", "remove the zone"),
    ] {
        let error = Schedule::new(text).unwrap_err().to_string();
        assert!(error.contains(reason), "{text}: {error}");
    }
    Schedule::every(Duration::MAX).unwrap_err();
}

#[test]
fn every_second_monday_ignores_a_clock_change() {
    let schedule = Schedule::new("@every 14d +4d3h").unwrap();
    let [before, after] = ["2027-03-15T03:00:00Z", "2027-03-29T03:00:00Z"].map(time);

    assert_eq!(schedule.next_run_after(before), Some(after));
    assert_eq!(schedule.previous_run_before(after), Some(before));
    let window = schedule.window_at(before + Duration::from_hours(200)).unwrap();
    assert_eq!((window.scheduled_time, window.length), (before, Duration::from_hours(14 * 24)));
}

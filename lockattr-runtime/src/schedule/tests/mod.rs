mod calendar;
mod interval;
mod skew;

use super::window::{MAX_EARLY_START, duration_between};
use super::*;

const HOUR: Duration = Duration::from_secs(3600);
/// Helsinki's rules, so that the tests need no time zone database.
const HELSINKI: &str = "EET-2EEST,M3.5.0/3,M10.5.0/4";

fn helsinki(expression: &str) -> Result<Schedule, InvalidSchedule> {
    Schedule::parse(
        expression,
        TimeZone::posix(HELSINKI).unwrap(),
        ZoneSource::Argument("Europe/Helsinki".into()),
    )
}

fn time(text: &str) -> Timestamp {
    text.parse().unwrap()
}

/// The start and end of the window at `now`, after checking them against the period that a store computes.
fn window_bounds(schedule: &Schedule, now: Timestamp) -> (Timestamp, Timestamp) {
    let window = schedule.window_at(now).unwrap();
    let (start, end) = (now - window.since_start, now + window.until_end);
    assert!(now + window.max_wait < end);
    let elapsed =
        duration_between(Timestamp::UNIX_EPOCH + window.offset, now).as_millis() % window.length.as_millis();
    let period_start = now - Duration::from_millis(elapsed.try_into().unwrap());
    let period_end = period_start + window.length;
    if window.is_near_boundary {
        assert!((period_start == start && period_end >= end) || (period_start <= start && period_end == end));
    } else {
        assert_eq!((period_start, period_end), (start, end));
    }
    (start, end)
}

/// The scheduled times that follow `from`, after checking that their windows neither overlap nor leave gaps.
fn scheduled_times(expression: &str, from: &str, count: usize) -> String {
    let schedule = helsinki(expression).unwrap();
    let mut start = window_bounds(&schedule, time(from)).1;
    let next = |_| {
        let window = window_bounds(&schedule, start);
        assert_eq!(window.0, start);
        for step in 1..=48 {
            let now =
                start + Duration::from_secs(duration_between(start, window.1).as_secs() * step / 48 - 1);
            assert_eq!(window_bounds(&schedule, now), window, "{expression} at {now}");
        }
        let scheduled = start + MAX_EARLY_START;
        start = window.1;
        scheduled.strftime("%m-%d %H:%M").to_string()
    };
    (0..count).map(next).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_time_skipped_by_daylight_saving_runs_at_the_clock_change() {
    // At 01:00 UTC on 28 March, 03:00 becomes 04:00.
    let from = "2027-03-27T23:45:00Z";
    assert_eq!(scheduled_times("30 2 * * *", from, 2), "03-28 00:30, 03-28 23:30");
    assert_eq!(scheduled_times("30 3 * * *", from, 2), "03-28 01:00, 03-29 00:30");
    assert_eq!(scheduled_times("0,30 3,4 * * *", from, 3), "03-28 01:00, 03-28 01:30, 03-29 00:00");
    assert_eq!(scheduled_times("0 */3 * * *", from, 2), "03-28 01:00, 03-28 03:00");
    assert_eq!(scheduled_times("@hourly", from, 3), "03-28 00:00, 03-28 01:00, 03-28 02:00");
}

#[test]
fn a_repeated_hour_counts_once_for_a_fixed_time() {
    // At 01:00 UTC on 31 October, 04:00 becomes 03:00.
    let from = "2027-10-30T23:45:00Z";
    assert_eq!(scheduled_times("30 3 * * *", from, 2), "10-31 00:30, 11-01 01:30");
    assert_eq!(scheduled_times("30 3,15 * * *", from, 2), "10-31 00:30, 10-31 13:30");
    assert_eq!(scheduled_times("30 * * * *", from, 3), "10-31 00:30, 10-31 01:30, 10-31 02:30");
}

#[test]
fn windows_follow_the_lengths_of_months_and_leap_years() {
    assert_eq!(
        scheduled_times("@monthly", "2028-01-15T00:00:00Z", 3),
        "01-31 22:00, 02-29 22:00, 03-31 21:00"
    );
    assert_eq!(scheduled_times("0 12 31 * *", "2028-01-15T00:00:00Z", 2), "01-31 10:00, 03-31 09:00");
    let leap_year = helsinki("@yearly").unwrap().window_at(time("2028-06-01T00:00:00Z")).unwrap();
    assert_eq!(leap_year.length, HOUR * 24 * 366);
    // From summer time in 2027 to winter time in 2028.
    let longer = window_bounds(&helsinki("0 12 30 10 *").unwrap(), time("2027-10-30T09:00:00Z"));
    assert_eq!(longer, (time("2027-10-30T08:59:30Z"), time("2028-10-30T08:59:30Z")));
}

#[test]
fn day_fields_combine_as_in_cron_and_tokio_cron_scheduler() {
    let from = "2027-08-01T00:00:00Z";
    assert_eq!(scheduled_times("0 12 10 * FRI", from, 2), "08-06 09:00, 08-10 09:00");
    assert_eq!(scheduled_times("0 12 */2 * FRI", from, 2), "08-13 09:00, 08-27 09:00");
    assert_eq!(scheduled_times("0 0 12 1-7 * Fri", from, 2), "08-06 09:00, 09-03 09:00");
}

#[test]
fn a_run_may_start_a_quarter_of_a_short_interval_early() {
    let schedule = helsinki("0/2 * * * * *").unwrap();
    let window = (time("2027-01-01T00:00:01.5Z"), time("2027-01-01T00:00:03.5Z"));
    for now in ["01.5", "02", "02.001", "03.499"] {
        assert_eq!(window_bounds(&schedule, time(&format!("2027-01-01T00:00:{now}Z"))), window);
    }
}

#[test]
fn bad_input_is_rejected() {
    let long = format!("{}0 * * * *", "0,".repeat(600));
    for expression in
        ["", "daily", "@reboot", "@dayly", "* * * *", "61 * * * *", "*/0 * * * *", "0 0 0 1 1 * 2030", &long]
    {
        assert!(Schedule::with_time_zone(expression, "UTC").is_err(), "{expression}");
    }
    for expression in ["0 0 29 2 *", "0 0 30 2 *", "0 0 12 13 * FRI"] {
        assert!(helsinki(expression).unwrap_err().to_string().contains("366 days"));
    }
    assert!(
        Schedule::with_time_zone("@daily", "Europe/Helsingfors")
            .unwrap_err()
            .to_string()
            .contains("unknown time zone")
    );
}

#[test]
fn the_error_names_an_unsupported_form() {
    for (cause, expressions) in [
        (
            "zone or command",
            &["30 2 * * * UTC", "0 30 2 * * * Asia/Tokyo", "0 2 * * * /bin/job -v", "@daily job"][..],
        ),
        ("`cron(...)`", &["cron(0 12 * * ? *)"]),
        ("`rate(...)`", &["rate(5 minutes)"]),
        ("systemd", &["*-*-* 02:30:00", "Mon..Fri 09:00", "daily"]),
        ("year field", &["0 0 0 1 1 * 2030", "0 0 1 1 * 2030", "0 12 * * ? *", "0 12 ? * 2 *"]),
        ("write weekdays by name", &["0 0 9 ? * 2-6 *"]),
        ("cannot wrap", &["0 22-5 * * *", "0 12,22-5/2 * * *", "0 0 * NOV-FEB *"]),
        ("Jenkins", &["H 2 * * *", "H/15 * * * *", "H(0-29) 2 * * THU"]),
        ("OpenBSD", &["0~30 2 * * *", "~ 2 * * *"]),
        ("such as `*/5 * * * *`", &["rate(5 minutes)"]),
        ("the second field", &["61 * * * * *"]),
        ("the minute field", &["61 * * * *", "0 61 * * * *", "*/0 * * * *"]),
        ("the day of the week field", &["0 0 L JAN 9"]),
        ("`@reboot`", &["@reboot"]),
        ("`* * * * *`", &["@minutely"]),
        ("five or six fields", &["@dayly", "* * * *", "CRON_TZ=UTC"]),
    ] {
        for expression in expressions {
            let error = Schedule::with_time_zone(expression, "UTC").unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}

#[test]
fn a_prefix_names_the_time_zone() {
    let tokyo = Schedule::with_time_zone("0 30 2 * * *", "Asia/Tokyo").unwrap();
    for text in ["CRON_TZ=Asia/Tokyo 0 30 2 * * *", " TZ=Asia/Tokyo\t 0 30 2 * * *"] {
        let schedule = Schedule::new(text).unwrap();
        assert_eq!(schedule, tokyo);
        assert_eq!(schedule.to_string(), "CRON_TZ=Asia/Tokyo 0 30 2 * * *");
        assert_eq!(Schedule::with_time_zone(text, "Etc/GMT-9").unwrap(), tokyo);
        assert!(Schedule::with_time_zone(text, "UTC").unwrap_err().to_string().contains("remove one"));
    }
    assert!(Schedule::new("TZ=Mars/Olympus @daily").unwrap_err().to_string().contains("unknown time zone"));
}

#[test]
fn the_names_of_utc_need_no_database() {
    for name in ["UTC", "utc", "Etc/UTC", "ETC/utc", "Zulu", "Etc/Universal", "GMT", "Etc/GMT+0"] {
        // A zone from the database would keep its own name.
        assert_eq!(
            Schedule::with_time_zone("@daily", name).unwrap().0.zone.iana_name(),
            Some("UTC"),
            "{name}"
        );
    }
}

#[test]
fn cron_tz_differs_only_if_its_rules_do() {
    let (helsinki, winter) = (TimeZone::posix(HELSINKI).unwrap(), time("2027-01-01T00:00:00Z"));
    for same in ["", HELSINKI, "Europe/Helsinki", ":Europe/Athens"] {
        assert!(!zone::cron_tz_differs(same, &helsinki, winter), "{same}");
    }
    // `EET-2` differs only in summer.
    for different in ["UTC", "EET-2", "Mars/Olympus"] {
        assert!(zone::cron_tz_differs(different, &helsinki, winter), "{different}");
    }
}

#[test]
fn a_parsed_schedule_is_reused_only_in_the_same_zone() {
    let first = Schedule::with_time_zone("@daily", "UTC").unwrap();
    let again = |zone| Schedule::parse_or_reuse("@daily", Some(zone), Some(&first)).unwrap();
    assert!(Arc::ptr_eq(&again("UTC").0, &first.0));
    assert_ne!(again("Asia/Tokyo"), first);
}

#[test]
fn the_alternate_form_parses_to_the_same_schedule() {
    for expression in
        ["30 2 * * *", "@daily", "@weekly", "@monthly", "0 30 2 * * MON-FRI", "TZ=Europe/Helsinki 30 2 * * *"]
    {
        let with_argument = Schedule::with_time_zone(expression, "Europe/Helsinki").unwrap();
        for schedule in [with_argument, expression.parse().unwrap()] {
            assert_eq!(format!("{schedule:#}").parse(), Ok(schedule));
        }
    }
    assert_eq!(helsinki("30 2 * * *").unwrap().to_string(), "30 2 * * *");
    assert!("30 2 * *".parse::<Schedule>().is_err());
}

#[test]
fn the_previous_time_respects_fractions_of_a_second() {
    let schedule = helsinki("30 2 * * *").unwrap();
    let system_time = |text| SystemTime::try_from(time(text)).unwrap();
    for (now, previous) in [
        ("2026-01-10T00:29:59.999Z", "2026-01-09T00:30:00Z"),
        ("2026-01-10T00:30:00Z", "2026-01-09T00:30:00Z"),
        ("2026-01-10T00:30:00.000001Z", "2026-01-10T00:30:00Z"),
        ("2026-01-10T00:30:01Z", "2026-01-10T00:30:00Z"),
    ] {
        assert_eq!(schedule.previous_before(system_time(now)), Some(system_time(previous)), "{now}");
    }
}

#[test]
fn a_weekday_step_runs_until_sunday_and_keeps_its_text() {
    let on = |weekdays: &str| -> Vec<Timestamp> {
        let schedule = helsinki(&format!("0 3 * * {weekdays}")).unwrap();
        std::iter::successors(Some(time("2027-01-04T00:00:00Z")), |time| schedule.next_run_after(*time))
            .take(8)
            .collect()
    };
    for (start, name) in ["sun", "MON", "tue", "wed", "thu", "fri", "sat", "7"].into_iter().enumerate() {
        for step in 1..=7 {
            let days = (start..=7).step_by(step).map(|day| day.to_string()).collect::<Vec<_>>().join(",");
            assert_eq!(on(&format!("{start}/{step}")), on(&days));
            assert_eq!(on(&format!("2,{name}/{step},4")), on(&format!("2,{days},4")));
        }
    }

    assert_eq!(helsinki("0 3 * * 1/2").unwrap().to_string(), "0 3 * * 1/2");
    assert_eq!(on("1-6/2"), on("1,3,5"));
    assert!(helsinki("0 3 * * 5#2L").is_err());
}

#[test]
fn a_step_may_be_as_large_as_its_field_and_no_larger() {
    for (index, size) in [60, 60, 24, 31, 12, 7].into_iter().enumerate() {
        for form in ["*/", "1/", "2,1-3/"] {
            let with_step = |step: u32| {
                let mut fields = ["*"; 6].map(str::to_owned);
                fields[index] = format!("{form}{step}");
                helsinki(&fields.join(" "))
            };
            with_step(size).unwrap();
            assert!(with_step(size + 1).unwrap_err().to_string().contains(&format!("only {size} values")));
        }
    }
    assert!(helsinki("*/90 * * * *").unwrap_err().to_string().contains("the minute field"));
    helsinki("0 */24 * * *").unwrap();
}

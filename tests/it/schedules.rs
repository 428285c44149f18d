//! What a scheduled job takes from its process: the time zone, and somewhere to report a failure.

use std::process::Command;

use lockattr::Schedule;

const CHILD_ENV: &str = "LOCKATTR_TEST_SCHEDULES";

/// Runs `test` again in a child process, which must pass. Returns its stderr.
fn run_child(test: &str, role: &str, zone: &str) -> String {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", &format!("schedules::{test}"), "--nocapture"])
        .env(CHILD_ENV, role)
        .env("TZ", zone);
    let output = command.output().unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("1 passed"),
        "{output:?}"
    );
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_schedule_needs_its_zone_unless_the_host_is_on_utc() {
    let Ok(role) = std::env::var(CHILD_ENV) else {
        for (role, zone) in [("utc", "UTC0"), ("other", "EET-2"), ("other", "GMT0BST,M3.5.0/1,M10.5.0")] {
            run_child("a_schedule_needs_its_zone_unless_the_host_is_on_utc", role, zone);
        }
        return;
    };
    let utc = Schedule::new("CRON_TZ=UTC @daily").unwrap();
    match Schedule::new("@daily") {
        Ok(schedule) => assert_eq!(
            (&*role, schedule.next_after(std::time::UNIX_EPOCH)),
            ("utc", utc.next_after(std::time::UNIX_EPOCH))
        ),
        Err(error) => {
            assert!(
                role == "other" && error.to_string().contains("name the schedule's time zone"),
                "{error}"
            );
        }
    }
    let own = Schedule::with_time_zone("@daily", "system").unwrap();
    assert_eq!(format!("{own:#}").parse(), Ok(own.clone()));
    assert!(role == "utc" || own != utc);
}

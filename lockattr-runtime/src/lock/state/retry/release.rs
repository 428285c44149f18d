//! When to send another release for the same owner.

use std::time::Duration;

use super::jittered_backoff;

/// The backoff after a failed release grows by its own length for each this many competing releases.
const RELEASES_PER_BACKOFF: u32 = 100;
/// How long after the first response to a release the first check for a late grant is sent.
const FIRST_CHECK_DELAY: Duration = Duration::from_millis(100);
/// How many checks for a late grant are sent within the duration of a lease.
const CHECKS_PER_LEASE: u32 = 10;

/// The delay before retrying a release, after `sent_count` have been sent and the last has failed.
///
/// An outage may leave thousands of releases that are not urgent, for leases of hours. They must not crowd out other
/// requests, so their delay grows with the number of `competing` releases, and with how long they have been `failing_for`.
/// Both are zero for an urgent release.
pub(crate) fn delay_after_failed_release(
    sent_count: u32,
    competing: u32,
    failing_for: Duration,
    random: u64,
) -> Duration {
    let backoff = jittered_backoff(sent_count, random);
    backoff.saturating_mul(1 + competing / RELEASES_PER_BACKOFF).max(failing_for / 60)
}

/// The delay before the next check for a late grant, `elapsed` after the first response to a release.
///
/// A delayed request usually arrives soon or never, so the times of the checks grow geometrically, and the last is at
/// the end of the `lease_duration`. Any later checks, for a `once_per` window, are at least twice as far apart each time.
pub(crate) fn delay_before_late_grant_check(elapsed: Duration, lease_duration: Duration) -> Duration {
    let growth =
        lease_duration.div_duration_f64(FIRST_CHECK_DELAY).powf(f64::from(CHECKS_PER_LEASE - 1).recip());
    let growth = growth.max(if elapsed < lease_duration { 1.25 } else { 2.0 });
    elapsed.mul_f64(growth).max(FIRST_CHECK_DELAY).saturating_sub(elapsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The times of the checks up to the first at or after `end`.
    fn check_times(lease_duration: Duration, end: Duration) -> Vec<Duration> {
        let mut times = vec![delay_before_late_grant_check(Duration::ZERO, lease_duration)];
        while let Some(&last) = times.last().filter(|last| last.mul_f64(1.001) < end && times.len() < 100) {
            times.push(last + delay_before_late_grant_check(last, lease_duration));
        }
        times
    }

    #[test]
    fn a_lease_of_any_length_gets_ten_checks_and_the_last_is_at_its_end() {
        for lease_duration in [SECOND, SECOND * 60, SECOND * 86_400] {
            let times = check_times(lease_duration, lease_duration);
            assert_eq!((times.len(), times[0]), (10, FIRST_CHECK_DELAY), "{times:?}");
            assert!(times[9].abs_diff(lease_duration) < lease_duration / 1_000, "{times:?}");
        }
        assert_eq!(check_times(SECOND / 5, SECOND / 5).len(), 5);
    }

    #[test]
    fn checks_double_their_distance_once_the_lease_is_over() {
        assert_eq!(delay_before_late_grant_check(SECOND, SECOND), SECOND);
        assert_eq!(delay_before_late_grant_check(SECOND * 8, SECOND), SECOND * 8);
    }

    #[test]
    fn only_a_release_that_is_not_urgent_slows_down() {
        let random = 700_000_000;
        let usual = jittered_backoff(9, random);
        assert_eq!(delay_after_failed_release(9, 0, Duration::ZERO, random), usual);
        assert_eq!(delay_after_failed_release(9, 99, SECOND * 30, random), usual);
        assert_eq!(delay_after_failed_release(9, 350, Duration::ZERO, random), usual * 4);
        assert_eq!(delay_after_failed_release(9, 0, SECOND * 600, random), SECOND * 10);
    }
}

//! The attribute's `once_per`, which is a duration or a schedule.

use super::options::{LockDuration, Options};
#[cfg(feature = "cron")]
use crate::schedule::Schedule;

/// Types that `once_per` accepts.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a `once_per` window",
    label = "expected a `Duration`, an integer number of seconds or a `Schedule`",
    note = "a string is only accepted as a literal; parse any other with `Schedule::with_time_zone`"
)]
pub trait LockWindow {
    /// Sets the window.
    fn apply(&self, options: &mut Options);
}

#[diagnostic::do_not_recommend]
impl<D: LockDuration + ?Sized> LockWindow for D {
    fn apply(&self, options: &mut Options) {
        options.lock.once_per = Some(options.duration_or_record_error("once_per", self));
    }
}

#[cfg(feature = "cron")]
impl LockWindow for Schedule {
    fn apply(&self, options: &mut Options) {
        options.lock.once_per_schedule = Some(self.clone());
    }
}

#[cfg(feature = "cron")]
impl LockWindow for &Schedule {
    fn apply(&self, options: &mut Options) {
        (**self).apply(options);
    }
}

/// Sets `once_per`.
pub fn once_per<W: LockWindow + ?Sized>(options: &mut Options, given: &W) {
    given.apply(options);
}

/// The parsed form of one call site's literal schedule.
#[derive(Debug, Default)]
pub struct ScheduleCache {
    #[cfg(feature = "cron")]
    parsed: std::sync::OnceLock<Schedule>,
}

impl ScheduleCache {
    /// An empty cache.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            #[cfg(feature = "cron")]
            parsed: std::sync::OnceLock::new(),
        }
    }
}

/// A literal cron expression. Without the feature, nothing implements this.
#[diagnostic::on_unimplemented(
    message = "a schedule in `once_per` requires lockattr's `cron` feature",
    label = "this is a cron schedule",
    note = "add `features = [\"cron\"]` to the lockattr dependency"
)]
pub trait CronExpression {
    /// Sets the schedule.
    fn apply(&self, options: &mut Options, cache: &ScheduleCache);
}

#[cfg(feature = "cron")]
impl CronExpression for &str {
    fn apply(&self, options: &mut Options, cache: &ScheduleCache) {
        match Schedule::parse_or_reuse(self, options.time_zone.as_deref(), cache.parsed.get()) {
            Ok(schedule) => {
                cache.parsed.get_or_init(|| schedule.clone());
                options.lock.once_per_schedule = Some(schedule);
            }
            Err(error) => options.invalid_reason = Some(error.to_string().into()),
        }
    }
}

/// Sets `once_per` to a literal schedule, after [`time_zone`].
pub fn schedule(options: &mut Options, given: &impl CronExpression, cache: &ScheduleCache) {
    given.apply(options, cache);
}

/// Sets `time_zone`.
pub fn time_zone(options: &mut Options, given: &(impl AsRef<str> + ?Sized)) {
    options.time_zone = Some(given.as_ref().into());
}

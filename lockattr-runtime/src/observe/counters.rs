//! Metrics, reported through the `metrics` crate. Without the Cargo feature, these functions are no-ops.
//!
//! Invariant: the counters used by alerts exist from the first lock on. A counter that first appears with its first
//! event is never seen to increase.

#![cfg_attr(
    not(any(feature = "metrics", feature = "metrics-0-25")),
    allow(unused, reason = "`for_each_version!` then runs nothing")
)]

use std::collections::btree_map::Entry;
use std::sync::Once;
use std::time::{Duration, UNIX_EPOCH};

use super::holds::{self, HoldCountByStartTime};
use crate::error::LossCause;
use crate::time::Moment;

/// Runs `$code` with each enabled version of the `metrics` crate, since each has its own recorder.
macro_rules! for_each_version {
    ($code:expr) => {{
        #[cfg(feature = "metrics")]
        {
            $code;
        }
        #[cfg(feature = "metrics-0-25")]
        {
            use metrics_0_25 as metrics;
            $code;
        }
    }};
}

const ACQUIRE_COUNTER: &str = "lockattr_acquire_total";
const WAIT_TIME_HISTOGRAM: &str = "lockattr_wait_seconds";
const HOLD_TIME_HISTOGRAM: &str = "lockattr_hold_seconds";
const OLDEST_HOLD_AGE_GAUGE: &str = "lockattr_hold_age_seconds";
const RENEWAL_COUNTER: &str = "lockattr_renew_total";
const LOST_LOCKS_COUNTER: &str = "lockattr_lost_total";
const RELEASE_ERRORS_COUNTER: &str = "lockattr_release_errors_total";
const LAST_SUCCESS_GAUGE: &str = "lockattr_last_success_timestamp_seconds";
const JOB_RUNS_COUNTER: &str = "lockattr_job_runs_total";
const JOB_SUCCESS_GAUGE: &str = "lockattr_job_last_success_timestamp_seconds";
const HELD_LOCKS_GAUGE: &str = "lockattr_held";
const WAITING_TASKS_GAUGE: &str = "lockattr_waiting";

/// Registers the metric descriptions. Called at the first lock, when the recorder is sure to be installed.
fn describe_metrics_once() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        for_each_version!({
            metrics::describe_counter!(ACQUIRE_COUNTER, "Number of lock requests, by outcome");
            metrics::describe_histogram!(
                WAIT_TIME_HISTOGRAM,
                metrics::Unit::Seconds,
                "Time spent waiting for a lock"
            );
            metrics::describe_histogram!(
                HOLD_TIME_HISTOGRAM,
                metrics::Unit::Seconds,
                "Time for which a lock was held"
            );
            metrics::describe_gauge!(
                OLDEST_HOLD_AGE_GAUGE,
                metrics::Unit::Seconds,
                "Age of the oldest held lock per key template, or 0 if none is held"
            );
            metrics::describe_counter!(RENEWAL_COUNTER, "Number of lease renewals, by outcome");
            metrics::describe_counter!(LOST_LOCKS_COUNTER, "Number of locks lost while held, by cause");
            metrics::describe_counter!(RELEASE_ERRORS_COUNTER, "Number of failed release attempts");
            metrics::describe_gauge!(
                LAST_SUCCESS_GAUGE,
                metrics::Unit::Seconds,
                "Unix time at which this process last recorded a successful run"
            );
            metrics::describe_counter!(JOB_RUNS_COUNTER, "Number of runs of a scheduled job, by outcome");
            metrics::describe_gauge!(
                JOB_SUCCESS_GAUGE,
                metrics::Unit::Seconds,
                "Unix time of a scheduled job's last known success"
            );
            metrics::describe_gauge!(HELD_LOCKS_GAUGE, "Number of locks held by this process");
            metrics::describe_gauge!(
                WAITING_TASKS_GAUGE,
                "Number of tasks waiting for a lock in this process"
            );
        });
    });
}

pub(super) fn record_acquisition(
    template: &str,
    store: &'static str,
    outcome: &'static str,
    waited: Duration,
) {
    describe_metrics_once();
    count_acquisitions(template, store, outcome, 1);
    for_each_version!(
        metrics::histogram!(WAIT_TIME_HISTOGRAM, "template" => template.to_owned(), "store" => store)
            .record(waited)
    );
    if outcome == "acquired" {
        for cause in [
            LossCause::Expired,
            LossCause::NotOurs,
            LossCause::MaxHold,
            LossCause::RenewalDied,
            LossCause::ShutDown,
            LossCause::GivenBack,
        ] {
            count_lost(template, store, cause, 0);
        }
        count_release_errors(template, store, 0);
        count_acquisitions(template, store, "timeout", 0);
    }
}

pub(super) fn record_renewal(template: &str, store: &'static str, outcome: &'static str, now: Moment) {
    for_each_version!(metrics::counter!(RENEWAL_COUNTER, "template" => template.to_owned(), "store" => store, "outcome" => outcome)
        .increment(1));
    if cfg!(any(feature = "metrics", feature = "metrics-0-25")) {
        update_oldest_hold_age_gauge(template, store, now, |_| {});
    }
}

pub(super) fn record_loss(template: &str, store: &'static str, cause: LossCause) {
    count_lost(template, store, cause, 1);
}

fn count_lost(template: &str, store: &'static str, cause: LossCause, increment: u64) {
    let cause = match cause {
        LossCause::Expired => "expired",
        LossCause::NotOurs => "not_ours",
        LossCause::MaxHold => "max_hold",
        LossCause::RenewalDied => "renewal_died",
        LossCause::ShutDown => "shut_down",
        LossCause::GivenBack => "given_back",
    };
    for_each_version!(metrics::counter!(LOST_LOCKS_COUNTER, "template" => template.to_owned(), "store" => store, "cause" => cause)
        .increment(increment));
}

pub(super) fn record_hold_time(template: &str, store: &'static str, held_for: Duration) {
    for_each_version!(
        metrics::histogram!(HOLD_TIME_HISTOGRAM, "template" => template.to_owned(), "store" => store)
            .record(held_for)
    );
}

pub(super) fn record_hold_started(template: &str, store: &'static str, since: Option<Moment>) {
    for_each_version!(metrics::gauge!(HELD_LOCKS_GAUGE, "store" => store).increment(1.0));
    let Some(since) = since else { return };
    holds::update_and_report_oldest(template, store, |held| *held.entry(since).or_default() += 1, |_| {});
}

pub(super) fn record_hold_ended(template: &str, store: &'static str, since: Option<Moment>, now: Moment) {
    for_each_version!(metrics::gauge!(HELD_LOCKS_GAUGE, "store" => store).decrement(1.0));
    let Some(since) = since else { return };
    update_oldest_hold_age_gauge(template, store, now, |held| {
        if let Entry::Occupied(mut same) = held.entry(since) {
            *same.get_mut() -= 1;
            if *same.get() == 0 {
                same.remove();
            }
        }
    });
}

fn update_oldest_hold_age_gauge(
    template: &str,
    store: &'static str,
    now: Moment,
    change: impl FnOnce(&mut HoldCountByStartTime),
) {
    let report = |oldest: Option<Moment>| {
        let age = oldest.map_or(Duration::ZERO, |since| now.since(since));
        for_each_version!(
            metrics::gauge!(OLDEST_HOLD_AGE_GAUGE, "template" => template.to_owned(), "store" => store)
                .set(age)
        );
    };
    holds::update_and_report_oldest(template, store, change, report);
}

pub(super) fn record_success(template: &str, store: &'static str) {
    for_each_version!(
        metrics::gauge!(LAST_SUCCESS_GAUGE, "template" => template.to_owned(), "store" => store)
            .set(UNIX_EPOCH.elapsed().unwrap_or_default())
    );
}

// Prometheus reserves the label `job` for the scraped service.
#[cfg(feature = "cron")]
pub(super) fn count_job_runs(name: &str, store: &'static str, outcome: &'static str, runs: u64) {
    for_each_version!(metrics::counter!(JOB_RUNS_COUNTER, "scheduled_job" => name.to_owned(), "store" => store, "outcome" => outcome)
        .increment(runs));
}

#[cfg(feature = "cron")]
pub(super) fn record_job_success(name: &str, store: &'static str, unix_time: Duration) {
    for_each_version!(
        metrics::gauge!(JOB_SUCCESS_GAUGE, "scheduled_job" => name.to_owned(), "store" => store)
            .set(unix_time)
    );
}

pub(super) fn record_release_error(template: &str, store: &'static str) {
    count_release_errors(template, store, 1);
}

fn count_acquisitions(template: &str, store: &'static str, outcome: &'static str, increment: u64) {
    for_each_version!(metrics::counter!(ACQUIRE_COUNTER, "template" => template.to_owned(), "store" => store, "outcome" => outcome)
        .increment(increment));
}

fn count_release_errors(template: &str, store: &'static str, increment: u64) {
    for_each_version!(
        metrics::counter!(RELEASE_ERRORS_COUNTER, "template" => template.to_owned(), "store" => store)
            .increment(increment)
    );
}

#[allow(clippy::cast_precision_loss, reason = "gauges are doubles")]
pub(super) fn adjust_waiting_gauge(store: &'static str, before: usize, now: usize) {
    for_each_version!(
        metrics::gauge!(WAITING_TASKS_GAUGE, "store" => store).increment(now as f64 - before as f64)
    );
}

// The code of the guide to operating jobs.

use std::time::Duration;

use lockattr::{LockBuilder, Locker, Schedule};

/// The service calls `on_schedule` on this builder.
fn report_job(locker: &Locker) -> LockBuilder {
    locker.lock("report").rerun_failed(true).max_hold(Duration::from_hours(1))
}

async fn run_missed_report(locker: &Locker, nightly: Schedule) -> anyhow::Result<()> {
    report_job(locker).run_missed(nightly, async |run| write_report(run.time()).await).await?
}

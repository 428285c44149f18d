// The code of the guide to operating jobs.

use std::time::Duration;

use lockattr::{LockBuilder, Locker, Schedule};

const HOUR: Duration = Duration::from_secs(3600);

/// The service calls `on_schedule` on this builder.
fn report_job(locker: &Locker) -> LockBuilder {
    locker.lock("report").metrics_name("report").rerun_failed(true).wait(2 * HOUR).max_hold(HOUR)
}

async fn run_missed_report(locker: &Locker, nightly: Schedule) -> anyhow::Result<()> {
    report_job(locker).run_missed(nightly, async |run| write_report(run.time()).await).await?
}

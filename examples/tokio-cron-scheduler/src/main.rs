//! Run this in several terminals: one process writes the report every ten seconds.

use lockattr::{Locker, distributed_lock};
use tokio_cron_scheduler::{Job, JobScheduler};

#[distributed_lock(
    key = "report", once_per = "*/10 * * * * *", time_zone = "UTC", expires = 3, rerun_failed, wait = 8, on_busy = skip
)]
async fn report() -> anyhow::Result<()> {
    println!("writing the report");
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    lockattr::install(Locker::connect("sqlite:locks.db").await?);
    let job = Job::new_async("*/10 * * * * *", |_, _| {
        Box::pin(async {
            // The scheduler takes no result, so report a failure here.
            if let Err(error) = report().await {
                eprintln!("the report failed: {error:#}");
            }
        })
    })?;
    let scheduler = JobScheduler::new().await?;
    scheduler.add(job).await?;
    scheduler.start().await?;
    Ok(tokio::signal::ctrl_c().await?)
}

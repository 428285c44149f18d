//! Run this in several terminals: one process writes the report every ten seconds.

use std::time::Duration;

use lockattr::{Held, Locker, Schedule};
use tokio::signal::unix::{SignalKind, signal};
use tokio_cron_scheduler::{Job, JobScheduler};

const SCHEDULE: &str = "*/10 * * * * *";

async fn report(_held: Held) -> anyhow::Result<()> {
    println!("writing the report");
    Ok(())
}

async fn run_report(locker: Locker, schedule: Schedule, is_startup: bool) {
    let job = locker.lock("report").once_per_schedule(schedule).rerun_failed(true).catch_up(is_startup);
    let job = job.expires(Duration::from_secs(3)).wait(Duration::from_secs(8));
    match job.run_fallible(report).await {
        Ok(Err(error)) => eprintln!("the report failed: {error:#}"),
        Err(error) if !error.is_done() => eprintln!("the report is not done: {error}"),
        _ => {}
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let file = std::env::temp_dir().join("lockattr-report.db");
    let locker = Locker::connect(&format!("sqlite:{}", file.display())).await?;
    let schedule = Schedule::with_time_zone(SCHEDULE, "UTC")?;
    // Before its first run here, the job has missed nothing.
    let has_run = locker.inspect("report").await?.is_some();
    let run = move |is_startup| run_report(locker.clone(), schedule.clone(), is_startup);
    if has_run {
        tokio::spawn(run(true));
    }
    let mut scheduler = JobScheduler::new().await?;
    scheduler.add(Job::new_async(SCHEDULE, move |_, _| Box::pin(run(false)))?).await?;
    scheduler.start().await?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    lockattr::shutdown(Duration::from_secs(20)).await;
    Ok(scheduler.shutdown().await?)
}

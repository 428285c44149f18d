//! A nightly job without a scheduler. Run this in several terminals, with `REPORT_SCHEDULE='*/5 * * * * *'`.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "it talks to a person")]

use std::time::Duration;

use lockattr::{Locker, Schedule, distributed_lock};
use tokio::signal::unix::{SignalKind, signal};

#[distributed_lock(
    key = "report", once_per = schedule, rerun_failed, catch_up, wait = "2h", max_hold = "1h", on_busy = skip_done
)]
async fn report(schedule: &Schedule) -> anyhow::Result<()> {
    println!("writing the report");
    Ok(())
}

async fn run_reports(schedule: &Schedule) {
    let mut ticks = schedule.ticks().start_within(Duration::from_secs(2 * 3600));
    loop {
        ticks.tick().await;
        if let Err(error) = report(schedule).await {
            eprintln!("the report is not done: {error:#}");
        }
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let expression = std::env::var("REPORT_SCHEDULE").unwrap_or("30 2 * * *".to_owned());
    let schedule = Schedule::with_time_zone(&expression, "UTC")?;
    lockattr::install(Locker::connect("sqlite:locks.db").await?);

    let mut terminate = signal(SignalKind::terminate())?;
    let shutdown = async {
        terminate.recv().await;
        // Returns at once while the loop waits for a tick or as a standby. A run gets 20 seconds to finish.
        lockattr::shutdown(Duration::from_secs(20)).await;
    };
    // Never race the run against the signal itself, which would cancel it at once.
    tokio::select! {
        () = shutdown => {}
        () = run_reports(&schedule) => {}
    }
    Ok(())
}

//! Two scheduled jobs beside a web server. Run this in several terminals, with `REPORT_AT='*/5 * * * * *'` and
//! `ADDRESS=127.0.0.1:0`.
#![expect(clippy::unused_async, reason = "the jobs stand for real work")]

use std::future::IntoFuture;
use std::time::{Duration, SystemTime};

use axum::{Router, routing::get};
use lockattr::{LockError, Locker, Schedule};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::timeout;

async fn write_report(time: SystemTime) -> anyhow::Result<()> {
    tracing::info!(?time, "writing the report");
    Ok(())
}

async fn send_digest() -> anyhow::Result<()> {
    tracing::info!("sending the digest");
    Ok(())
}

fn start_jobs(locker: &Locker, nightly: Schedule, hourly: Schedule) -> JoinSet<Result<(), LockError>> {
    let mut jobs = JoinSet::new();
    // A run is stopped if it hangs, and repeated if it fails.
    let report = locker.lock("report").rerun_failed(true).max_hold(Duration::from_hours(1));
    jobs.spawn(report.on_schedule(nightly, async |run| write_report(run.time()).await));
    // A run that fails is not repeated, which could mail some people twice.
    let digest = locker.lock("digest").max_hold(Duration::from_mins(15));
    jobs.spawn(digest.on_schedule(hourly, async |_run| send_digest().await));
    jobs
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let setting = |name, default: &str| std::env::var(name).unwrap_or(default.to_owned());
    let nightly = Schedule::with_time_zone(&setting("REPORT_AT", "30 2 * * *"), "UTC")?;
    let hourly = Schedule::with_time_zone(&setting("DIGEST_AT", "0 * * * *"), "UTC")?;
    let locker = Locker::connect("sqlite:locks.db").await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let jobs = start_jobs(&locker, nightly, hourly);

    let app = Router::new().route("/", get(async || "ok"));
    let listener = tokio::net::TcpListener::bind(setting("ADDRESS", "127.0.0.1:3000")).await?;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = axum::serve(listener, app).with_graceful_shutdown(async { _ = stopped.await });
    let mut server = tokio::spawn(server.into_future());

    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    drop(stop);
    let drained = timeout(Duration::from_secs(5), &mut server).await;
    // Waits for the runs in progress, and ends both jobs.
    locker.shutdown(Duration::from_secs(15)).await;
    // Gives the last requests a second to respond, and the jobs to log any run that is still due.
    let rest = async {
        if drained.is_err() {
            _ = server.await;
        }
        jobs.join_all().await
    };
    _ = timeout(Duration::from_secs(1), rest).await;
    Ok(())
}

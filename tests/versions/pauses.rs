//! The previous release must run nothing during a pause, and continue afterwards.

use std::path::Path;
use std::time::Duration;

use lockattr::Locker;
use lockattr::lease::{Paused, RunOutcome};
use lockattr::store::custom::Moment;

use crate::records::run_worker;
use crate::servers::Failure;

const PREFIX: &str = "paused";
const LONGEST_PAUSE: Duration = Duration::from_secs(366 * 24 * 3600);
const SHORT_PAUSE: Duration = Duration::from_secs(2);
/// A store's clock may be coarser than the machine's.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);

// The locker's connections need a thread while this one waits for a worker.
#[tokio::main(worker_threads = 1)]
pub(crate) async fn check(store: &str, url: &str, old: &Path) -> Result<(), Failure> {
    let locker = Locker::connect(url).await?;
    let run_old = |scenario: &str| run_worker(old, [url, PREFIX, scenario]);
    let jobs = run_old("start jobs")?;

    // The crashed run's lease expires meanwhile.
    let paused_at = Moment::now();
    pause(&locker, "due", SHORT_PAUSE).await?;
    let ran_at = Moment::from_nanos(run_old("wait for job")?.parse()?);
    if ran_at + CLOCK_TOLERANCE < paused_at + SHORT_PAUSE {
        return Err(format!("{store}: a waiting job ran before its pause had ended").into());
    }

    for job in jobs.lines() {
        pause(&locker, job, LONGEST_PAUSE).await?;
    }
    if ["sqlite", "postgres", "mysql", "mongodb", "kubernetes", "nats"].contains(&store) {
        run_old(&format!("sweep {store}"))?;
    }
    let ran = run_old("try jobs")?;
    if !ran.is_empty() {
        return Err(format!("{store}: these ran during a pause:\n{ran}").into());
    }

    for job in jobs.lines() {
        let key = format!("{PREFIX}:{job}");
        let resumed = locker.resume(&key).await?;
        let outcome = locker.inspect(&key).await?.and_then(|record| record.last_run).map(|run| run.outcome);
        if resumed != Paused::Changed || (outcome == Some(RunOutcome::Succeeded)) != (job == "succeeded") {
            return Err(format!("{store}: resuming {key} gave {resumed:?}, and left {outcome:?}").into());
        }
    }
    let ran = run_old("try jobs")?;
    let unfinished = jobs.lines().filter(|job| !["done", "succeeded"].contains(job));
    if !ran.lines().eq(unfinished.chain(["reader", "permit", "two keys"])) {
        return Err(format!("{store}: exactly these ran after a pause:\n{ran}").into());
    }

    let count = jobs.lines().count();
    println!(
        "{store:<9} mixed  pauses: none of {count} jobs ran in one, and the unfinished ones ran afterwards"
    );
    Ok(())
}

/// Pauses `job` as soon as nobody holds it.
async fn pause(locker: &Locker, job: &str, time: Duration) -> Result<(), Failure> {
    let deadline = Moment::now() + EXPIRY_TIMEOUT;
    loop {
        match locker.pause(&format!("{PREFIX}:{job}"), time).await? {
            Paused::Changed => return Ok(()),
            Paused::Held if Moment::now() < deadline => tokio::time::sleep(Duration::from_millis(100)).await,
            other => return Err(format!("pausing the job `{job}` gave {other:?}").into()),
        }
    }
}

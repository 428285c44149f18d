//! Both versions together on shared keys, on several keys at once, and with `once_per`.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use lockattr::Locker;

use crate::IS_WORKER_VAR;
use crate::race::{Hold, race};
use crate::servers::Failure;
use crate::worker::{UNDER_LOAD, WINDOW, rate_limit};

const SCENARIOS: [&str; 5] = ["several keys", "the second of them", "readers", "permits", "once a window"];
const RACE_DURATION: Duration = Duration::from_secs(1);

/// Fails if a key had too many holders at once, or if a window was used twice.
pub(crate) fn check(store: &str, url: &str, workers: &[&Path]) -> Result<(), Failure> {
    let mut scenarios = SCENARIOS.map(|scenario| (scenario.to_owned(), workers)).to_vec();
    if store == "postgres" {
        scenarios.extend(
            ["several keys", "readers", "permits"]
                .map(|scenario| (format!("{scenario}{UNDER_LOAD}"), &workers[..4])),
        );
    }
    for (scenario, workers) in &scenarios {
        let holds = race(workers, url, scenario, scenario, RACE_DURATION)?;
        let together = max_concurrent_holders(&holds).map_err(|error| format!("{scenario}: {error}"))?;
        if together < holds.iter().map(|hold| hold.most.min(2)).max().unwrap_or_default() {
            return Err(format!("{scenario}: nobody shared the key").into());
        }
        if scenario == "once a window" {
            let (first, last) = (holds[0].asked, holds[holds.len() - 1].entered);
            // The first and the last window may be partial.
            let windows = (last - first) / u64::try_from(WINDOW.as_nanos())? + 2;
            if holds.len() > windows.try_into()? {
                return Err(format!("{} calls ran in {windows} windows", holds.len()).into());
            }
        }
        println!("{store:<9} mixed  {scenario}: {} holds, at most {together} at once", holds.len());
    }
    Ok(())
}

/// The previous release neither exceeds nor damages a rate limit that has buckets.
#[tokio::main(worker_threads = 1)]
pub(crate) async fn check_buckets(store: &str, url: &str, old: &Path) -> Result<(), Failure> {
    let (locker, key) = (Locker::connect(url).await?, "large rate limit");
    let mut command = Command::new(old);
    command.args([url, key, "outlast a merge"]).env(IS_WORKER_VAR, "");
    let mut worker = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(worker.stdout.take().ok_or("no output")?).lines();
    lines.next().ok_or("the worker has no permit")??;

    for _ in 0..80 {
        rate_limit(&locker, key).run(async |_| ()).await?;
    }
    drop(worker.stdin.take());
    let mut admitted = 80 + lines.next().ok_or("the worker has failed")??.parse::<u32>()?;
    worker.wait()?;

    while admitted < 200 && rate_limit(&locker, key).run(async |_| ()).await.is_ok() {
        admitted += 1;
    }
    if admitted != 100 {
        return Err(format!("a rate limit of 100 has admitted {admitted} calls").into());
    }
    println!("{store:<9} mixed  a rate limit with buckets admitted exactly its count");
    Ok(())
}

/// The largest number of simultaneous holders. Fails if that exceeds a hold's limit.
fn max_concurrent_holders(holds: &[Hold]) -> Result<usize, Failure> {
    let mut inside: Vec<&Hold> = Vec::new();
    let mut max = 0;
    for hold in holds {
        inside.retain(|other| other.left > hold.entered);
        inside.push(hold);
        if inside.iter().any(|hold| hold.most < inside.len()) {
            return Err(format!("too many had the key at once: {inside:?}").into());
        }
        max = max.max(inside.len());
    }
    Ok(max)
}

//! What the versions pass to each other besides locks: tickets, waitlist entries, and the outcome of a run.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lockattr::Locker;
use lockattr::lease::RecordState;
use lockattr::store::custom::Moment;

use crate::race::race_exclusive;
use crate::servers::Failure;
use crate::{IS_WORKER_VAR, PROCESSES};

const ORDERED_KEY: &str = "in order";
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

fn start(worker: &Path, arguments: [&str; 3]) -> Result<Child, Failure> {
    Ok(Command::new(worker)
        .args(arguments)
        .env(IS_WORKER_VAR, "")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?)
}

/// Returns `None` if the worker fails.
fn run(worker: &Path, arguments: [&str; 3], input: &str) -> Result<Option<String>, Failure> {
    let mut child = start(worker, arguments)?;
    child.stdin.take().ok_or("no input")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    Ok(output.status.success().then_some(String::from_utf8(output.stdout)?))
}

pub(crate) fn check_tickets(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    for (key, issuer, redeemer) in [("upgrade:ticket", old, new), ("rollback:ticket", new, old)] {
        let tickets = run(issuer, [url, key, "issue tickets"], "")?.ok_or("no tickets were issued")?;
        let keys = run(redeemer, [url, key, "redeem tickets"], &tickets)?.unwrap_or_default();
        if keys.lines().count() != 3 {
            return Err(format!("{store}, {key}: of three tickets, only these worked:\n{keys}").into());
        }
        println!("{store:<9} {key}: 3 tickets renewed and released");
    }
    Ok(())
}

/// Waits until the key is held, and `count` processes are in its waitlist.
async fn wait_for_waiters(locker: &Locker, count: usize) -> Result<(), Failure> {
    let deadline = Moment::now() + ARRIVAL_TIMEOUT;
    while Moment::now() < deadline {
        if let Some(record) = locker.inspect(ORDERED_KEY).await?
            && matches!(record.state, RecordState::Held { .. })
            && locker.waiters(&record).await?.is_some_and(|waiters| waiters.count == count)
        {
            return Ok(());
        }

        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    Err(format!("the key never had a holder and {count} waiters").into())
}

/// Waiters of both versions are served in arrival order, so each version reads the other's waitlist entries.
#[tokio::main(worker_threads = 1)]
pub(crate) async fn check_arrival_order(
    store: &str,
    url: &str,
    old: &Path,
    new: &Path,
) -> Result<(), Failure> {
    let locker = Locker::connect(url).await?;
    let mut waiters = Vec::new();
    for worker in [old, new, old, new, old, new] {
        let mut child = start(worker, [url, ORDERED_KEY, "wait once"])?;
        let mut lines = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
        lines.next();
        // A process that stalls before it joins would end up behind the next one.
        wait_for_waiters(&locker, waiters.len()).await?;
        waiters.push((child, lines));
    }
    for (child, _) in &mut waiters {
        drop(child.stdin.take());
    }
    let mut tokens = Vec::new();
    for (mut child, mut lines) in waiters {
        tokens.push(lines.next().ok_or("a waiter failed")??.parse::<u64>()?);
        child.wait()?;
    }
    if !tokens.is_sorted() {
        return Err(format!("{store}: waiters were served out of order, with the tokens {tokens:?}").into());
    }
    println!("{store:<9} mixed  waitlist: {} processes in arrival order", tokens.len());
    Ok(())
}

/// Neither version starves the other.
pub(crate) fn check_fairness(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    for olds in [1, PROCESSES / 2, PROCESSES - 1] {
        let workers = [vec![old; olds], vec![new; PROCESSES - olds]].concat();
        let holds = race_exclusive(&workers, url, &format!("shares:{olds}"), Duration::from_secs(2))?;
        let old_holds = holds.iter().filter(|hold| hold.worker < olds).count();
        let report = format!("{olds} old of {PROCESSES} processes had {old_holds} of {} holds", holds.len());
        let is_starved = |own: usize, processes: usize| own * PROCESSES * 4 < holds.len() * processes;
        if is_starved(old_holds, olds) || is_starved(holds.len() - old_holds, PROCESSES - olds) {
            return Err(format!("{store}: one version got under a quarter of its share: {report}").into());
        }
        println!("{store:<9} mixed  shares: {report}");
    }
    Ok(())
}

/// With `rerun_failed`, each version repeats exactly those of the other's runs that failed or crashed.
pub(crate) fn check_rerun_failed(store: &str, url: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    const EXPECTED: &str = "window:failed\nwindow:crashed\nminimum hold:failed\nminimum hold:crashed\n";
    for (key, first, second) in [("upgrade:run", old, new), ("rollback:run", new, old)] {
        run(first, [url, key, "start runs"], "")?.ok_or("no runs were started")?;
        let repeated = run(second, [url, key, "repeat runs"], "")?.unwrap_or_default();
        if repeated != EXPECTED {
            return Err(format!("{store}, {key}: these runs were repeated:\n{repeated}").into());
        }
        println!("{store:<9} {key}: only failed and crashed runs are repeated");
    }
    Ok(())
}

//! What takeover adds to an uncontended SQLite call, and how soon it frees a killed holder's key.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::store::SqliteOptions;

use crate::servers::Failure;
use crate::table::Table;
use crate::{ROUND_DURATION, ROUNDS, locker_cycle};

/// The first argument of a child process that runs [`hold`].
pub(crate) const HOLDER_ARGUMENT: &str = "takeover-holder";
const KEY: &str = "killed";
const KILLS: u32 = 21;
/// Far shorter than the holder's lease.
const MAX_WAIT: Duration = Duration::from_secs(10);

async fn open(database: &Path, takeover: bool) -> Result<Locker, Failure> {
    let locker = Locker::new(SqliteOptions::new().takeover(takeover).open(database).await?);
    // Otherwise, the environment could turn it on.
    Ok(if takeover { locker } else { locker.without_takeover() })
}

pub(crate) async fn measure() -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    measure_overhead(directory.path()).await?;
    measure_recovery(&directory.path().join("kills.db")).await
}

async fn measure_overhead(directory: &Path) -> Result<(), Failure> {
    // The second locker without takeover shows how much of a ratio is noise.
    let lockers = [
        open(&directory.join("off.db"), false).await?,
        open(&directory.join("on.db"), true).await?,
        open(&directory.join("control.db"), false).await?,
    ];
    let mut table = Table::new(&["takeover off", "takeover on", "takeover off, as a control"]);
    for _ in 0..ROUNDS {
        for (variant, locker) in lockers.iter().enumerate() {
            table.run_round(variant, ROUND_DURATION, async |id| locker_cycle(locker.clone(), id).await).await;
        }
    }
    if lockers[1].share_takeover_lock()?.is_none() {
        return Err("takeover is not available here".into());
    }
    table.print("SQLite, one cycle");
    Ok(())
}

async fn measure_recovery(database: &Path) -> Result<(), Failure> {
    let locker = open(database, true).await?;
    let mut table = Table::new(&["a new call without a wait", "a call that already waits"]);
    for round in 0..KILLS {
        table.add(0, time_takeover(&locker, database, None).await?);
        // Kill at different points between two of the waiter's polls.
        let waited = Duration::from_millis(200) + Duration::from_millis(37) * round;
        table.add(1, time_takeover(&locker, database, Some(waited)).await?);
    }
    table.print("SQLite, from a kill to the next grant");
    Ok(())
}

/// Kills a holder, and returns the time until the next grant. If `waited` is set, the call starts that long before.
async fn time_takeover(
    locker: &Locker,
    database: &Path,
    waited: Option<Duration>,
) -> Result<Duration, Failure> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(HOLDER_ARGUMENT).arg(database).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = command.spawn()?;
    let stdout = holder.stdout.take().ok_or("the holder's output is not piped")?;
    BufReader::new(stdout).lines().next().ok_or("the holder did not get its lock")??;

    let wait = if waited.is_some() { MAX_WAIT } else { Duration::ZERO };
    let mut call = Box::pin(locker.lock(KEY).wait(wait).acquire());
    if let Some(waited) = waited
        && tokio::time::timeout(waited, &mut call).await.is_ok()
    {
        return Err("the call ended while the holder was alive".into());
    }
    let killed_at = Instant::now();
    holder.kill()?;
    holder.wait()?;
    let guard = call.await?;
    let elapsed = killed_at.elapsed();
    guard.release().await?;
    Ok(elapsed)
}

/// Runs in a child process. Holds the key until the process is killed, or its parent exits.
pub(crate) async fn hold(database: &Path) -> Result<(), Failure> {
    let _guard = open(database, true).await?.lock(KEY).expires(Duration::from_secs(60)).acquire().await?;
    println!("held");
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

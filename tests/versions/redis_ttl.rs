//! On Redis, a record whose TTL this version has shortened never expires under an older holder.
//!
//! Releases 0.1.1 to 0.1.4 leave the TTL alone for a lease of under 1,000 seconds in the same 1,000 seconds as the last
//! grant. The worst case is a release at the start of such a period, and a grant at its end.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::IS_WORKER_VAR;
use crate::servers::clock::Clocked;
use crate::servers::redis::Redis;
use crate::servers::{Failure, Server};
use crate::worker::unrenewed_leases;

const PERIOD_START: Duration = Duration::from_secs(4_000_000_000);
/// The lock delay that the manual promises to cover beside older processes.
const LOCK_DELAY: Duration = Duration::from_secs(3600);

pub(crate) fn check(old: &Path, new: &Path) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let (program, clock) = Clocked::new(Redis::settled(), directory.path())?;
    let server = Server::start(program)?;

    let run = |worker: &Path, scenario: &str| -> Result<(), Failure> {
        let status =
            Command::new(worker).args([&server.url(), "", scenario]).env(IS_WORKER_VAR, "").status()?;
        if status.success() { Ok(()) } else { Err(format!("`{scenario}` failed").into()) }
    };
    let ttl = |key: &str| -> Result<Duration, Failure> {
        match Redis::send(server.endpoint.address(), &["TTL", &format!("lockattr:{key}")])?[1..].trim() {
            "-1" => Ok(Duration::MAX),
            seconds => Ok(Duration::from_secs(seconds.parse()?)),
        }
    };

    clock.freeze_at(PERIOD_START + Duration::from_millis(1))?;
    run(new, "release each")?;
    for (key, _) in unrenewed_leases() {
        if ttl(&key)? > 2 * LOCK_DELAY {
            return Err(format!("the release of {key} did not shorten its TTL").into());
        }
    }

    clock.freeze_at(PERIOD_START + Duration::from_millis(999_999))?;
    run(old, "hold each")?;
    for (key, duration) in unrenewed_leases() {
        let margin = ttl(&key)?.saturating_sub(duration);
        if margin < LOCK_DELAY {
            return Err(format!("the record of {key} outlives its lease by only {margin:?}").into());
        }
    }

    println!("redis     mixed  shortened records outlive older holders by at least {LOCK_DELAY:?}");
    Ok(())
}

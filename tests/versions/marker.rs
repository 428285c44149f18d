//! Each release notices a restart or a failover by the other's marker, which it neither lists nor removes.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use crate::records::run_worker;
use crate::servers::pair::Pair;
use crate::servers::redis::{Redis, with_grace};
use crate::servers::{Failure, Server};

/// For how long the replica may catch up, before a check and after it.
const REPLICATION_TIME: Duration = Duration::from_secs(2);

pub(crate) fn check(store: &str, old: &Path, new: &Path) -> Result<(), Failure> {
    for (direction, writer, reader) in [("upgrade", old, new), ("rollback", new, old)] {
        check_reader(store, writer, reader).map_err(|error| format!("{store}, {direction}: {error}"))?;
        println!("{store:<9} {direction}: the marker survived a sweep, and started a grace period");
    }
    Ok(())
}

fn expect(worker: &Path, url: &str, scenario: &str, expected: &str) -> Result<(), Failure> {
    let report = run_worker(worker, [url, "k", scenario])?;
    if report != expected {
        return Err(format!("`{scenario}` printed `{report}` instead of `{expected}`").into());
    }
    Ok(())
}

fn check_reader(store: &str, writer: &Path, reader: &Path) -> Result<(), Failure> {
    // The reader acquires nothing before the loss, since it would then write a marker itself.
    let write_and_sweep = |url: &str| {
        expect(writer, url, "lock once", "granted")?;
        expect(reader, url, &format!("sweep {store}"), "0 listed, 1 removed")
    };

    let (mut pair, mut server);
    let url = if store == "redis" {
        server = Server::start(Redis::default())?;
        let url = with_grace(&server.url());
        write_and_sweep(&url)?;
        // Without a marker, the flush would keep a grace period from starting.
        Redis::send(server.endpoint.address(), &["SAVE"])?;
        server.kill()?;
        server.restart()?;
        Redis::send(
            server.endpoint.address(),
            &["EVAL", "redis.call('SELECT', 1) redis.call('FLUSHDB')", "0"],
        )?;
        url
    } else {
        pair = if store == "postgres" { Pair::postgres()? } else { Pair::mysql()? };
        let url = pair.primary.url();
        sleep(REPLICATION_TIME);
        write_and_sweep(&url)?;
        sleep(REPLICATION_TIME);
        pair.fail_over_in_place()?;
        url
    };

    // A call fails instead of waiting this long.
    let url = format!("{url}{}lockattr_grace=3000", if url.contains('?') { '&' } else { '?' });
    expect(reader, &url, "lock once", "grace period")
}

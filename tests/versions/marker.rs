//! The previous release must neither list nor remove the grace period's marker.

use std::path::Path;
use std::time::Duration;

use lockattr::Locker;
use tokio::time::sleep;

use crate::records::run_worker;
use crate::servers::pair::Pair;
use crate::servers::redis::{Redis, with_grace};
use crate::servers::{Failure, Server};

/// For how long the replica may catch up, before a check and after it.
const REPLICATION_TIME: Duration = Duration::from_secs(2);

// The locker's connections need a thread while this one waits for a worker.
#[tokio::main(worker_threads = 1)]
pub(crate) async fn check(store: &str, old: &Path) -> Result<(), Failure> {
    let lock = async |url: &str| Locker::connect(url).await?.lock("k").run(async |_| ()).await;
    let sweep = |url: &str| match run_worker(old, [url, "", &format!("sweep {store}")])? {
        report if report == "0 listed, 1 removed" => Ok(()),
        report => Err(Failure::from(format!("{store}: beside a marker and one free key: {report}"))),
    };

    // The marker has survived if it shows the loss that follows.
    let (mut pair, mut server);
    let url = if store == "redis" {
        server = Server::start(Redis::default())?;
        let url = with_grace(&server.url());
        lock(&url).await?;
        sweep(&url)?;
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
        sleep(REPLICATION_TIME).await;
        lock(&url).await?;
        sweep(&url)?;
        sleep(REPLICATION_TIME).await;
        pair.fail_over_in_place()?;
        url
    };

    match lock(&format!("{url}{}lockattr_grace=3000", if url.contains('?') { '&' } else { '?' })).await {
        Err(error) if error.to_string().contains("grace period") => println!("{store:<9} marker: ignored"),
        other => return Err(format!("{store}: the marker is gone after a sweep: {other:?}").into()),
    }
    Ok(())
}

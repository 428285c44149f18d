//! What each call of a rate limit adds to a server's log.

use std::process::Command;
use std::time::Duration;

use lockattr::Locker;
use tokio::time::interval;

use crate::servers::etcd::{self, Etcd};
use crate::servers::mariadb::MariaDb;
use crate::servers::postgres::{Postgres, binary_path};
use crate::servers::redis::Redis;
use crate::servers::{Failure, Program as _, Server, number_after};

const HOLDS: u32 = 50;
const CALL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn measure() -> Result<(), Failure> {
    println!("Bytes for each call of a rate limit with {HOLDS} minimum holds");
    let server = Server::start(Postgres::default().migrating())?;
    report("PostgreSQL's WAL", &server, || {
        let query = "select pg_current_wal_insert_lsn() - '0/0'";
        let url = Postgres::default().url(server.endpoint.address());
        let output = Command::new(binary_path("psql")?).args(["-XAtc", query, &url]).output()?;
        Ok(String::from_utf8(output.stdout)?.trim().parse()?)
    })
    .await?;

    let server = Server::start(Etcd::standalone()?)?;
    report("etcd's database", &server, || {
        etcd::metric(server.endpoint.address(), "etcd_mvcc_db_total_size_in_use_in_bytes")
    })
    .await?;

    let server = Server::start(Redis::durable())?;
    report("Redis's AOF", &server, || {
        number_after(&Redis::send(server.endpoint.address(), &["INFO"])?, "aof_current_size:")
    })
    .await?;

    let server = Server::start(MariaDb::with(&["log-bin=binlog"]).migrating())?;
    let binlog = server.endpoint.directory.join("data/binlog.000001");
    report("MariaDB's binlog", &server, || Ok(binlog.metadata()?.len())).await
}

async fn report(name: &str, server: &Server, size: impl Fn() -> Result<u64, Failure>) -> Result<(), Failure> {
    let locker = Locker::connect(&server.url()).await?;
    let call = locker.lock("rate").permits(2 * HOLDS).min_hold(CALL_INTERVAL * HOLDS);
    let (mut ticks, mut before) = (interval(CALL_INTERVAL), 0);
    for number in 0..2 * HOLDS {
        if number == HOLDS {
            before = size()?;
        }
        ticks.tick().await;
        call.clone().run(async |_| ()).await?;
    }
    println!("  {name:<18} {:>6}", (size()? - before) / u64::from(HOLDS));
    Ok(())
}

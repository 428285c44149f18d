//! Calls that a tight loop on an exclusive key does not show: a rare call, a lone reader and a large rate limit.

use std::time::{Duration, Instant};

use lockattr::Locker;
use tokio::time::{interval, sleep};

use crate::servers::pair::Pair;
use crate::servers::postgres::Postgres;
use crate::servers::redis::Redis;
use crate::servers::{Failure, Server, proxy};
use crate::table::Table;
use crate::traffic::Traffic;

/// Long enough for the round trips to outweigh the work.
const ROUND_TRIP: Duration = Duration::from_millis(20);
const CALL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) async fn measure() -> Result<(), Failure> {
    let (alone, pair) = (Server::start(Postgres::default().migrating())?, Pair::postgres()?);
    let (without, with) = (connect_from_afar(&alone).await?, connect_from_afar(&pair.primary).await?);

    let calls = [without.lock("plain"), with.lock("plain"), without.lock("read").read(true)];
    let mut table =
        Table::new(&["a plain call", "a plain call with an asynchronous replica", "a lone reader"]);
    for _ in 0..15 {
        sleep(Duration::from_millis(1100)).await;
        for (variant, call) in calls.iter().enumerate() {
            let start = Instant::now();
            call.clone().run(async |_| ()).await?;
            table.add(variant, start.elapsed());
        }
    }
    table.print(&format!("PostgreSQL, {ROUND_TRIP:?} away, less than one call a second"));

    println!("\nBytes sent and received for each call of a rate limit");
    for (name, server) in [("Redis", Server::start(Redis::settled())?), ("PostgreSQL", alone)] {
        for holds in [60, 500, 5000] {
            println!("  {name:<10} {holds:>5} holds {:>8}", bytes_per_call(&server, holds).await?);
        }
    }
    Ok(())
}

async fn connect_from_afar(server: &Server) -> Result<Locker, Failure> {
    let link =
        crate::spawn_runtime_thread().spawn(proxy::with_latency(server.endpoint.address(), ROUND_TRIP));
    let locker = Locker::connect(&server.url_at(link.await??)).await?;
    // By then, the connection has prepared its statements.
    for _ in 0..20 {
        locker.lock("first").run(async |_| ()).await?;
    }
    Ok(locker)
}

/// Calls at a steady rate, so that the key has about `holds` minimum holds, spread over their whole length.
async fn bytes_per_call(server: &Server, holds: u32) -> Result<usize, Failure> {
    const COUNTED: u32 = 66;
    let (locker, traffic) = Traffic::connect(server).await?;
    let call = locker.lock(format!("rate:{holds}")).permits(2 * holds).min_hold(CALL_INTERVAL * holds);
    let mut ticks = interval(CALL_INTERVAL);
    for number in 0..holds + COUNTED {
        if number == holds {
            traffic.take();
        }
        ticks.tick().await;
        call.clone().run(async |_| ()).await?;
    }
    Ok(traffic.take().iter().sum::<usize>() / usize::try_from(COUNTED)?)
}

//! Calls that arrive at a fixed rate above their key's capacity. A fixed pool of tasks would slow down with the store,
//! and hide a backlog. It reports both versions' figures and sets no limit.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::race::run_workers;
use crate::servers::{Failure, Server, proxy};

const PROCESSES: usize = 4;
const ROUND_TRIP: Duration = Duration::from_millis(20);
const DURATION: Duration = Duration::from_secs(6);
const SHAPES: [&str; 4] = ["exclusive", "two keys", "semaphore", "rate limit"];
const WAITS_IN_MS: [u32; 2] = [0, 200];

static REQUESTS: AtomicU32 = AtomicU32::new(0);

pub(crate) fn run(store: &str, server: &Server, old: &Path, new: &Path) -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new()?;
    let url = server.url_at(runtime.block_on(start_proxy(server.endpoint.address()))?);
    for shape in SHAPES {
        for wait in WAITS_IN_MS {
            let scenario = format!("arrive:{shape}:{wait}");
            // A result depends on what ran before it, so each version goes first once.
            let turns = [("old", old), ("new", new), ("new", new), ("old", old)];
            for (turn, (name, worker)) in turns.into_iter().enumerate() {
                let key = format!("{scenario}:{turn}");
                let reset = || REQUESTS.store(0, Ordering::Relaxed);
                let calls = run_workers(&[worker; PROCESSES], [&url, &key, &scenario], DURATION, reset)?;
                println!("{store:<9} {name:<6} {shape:<10} wait {wait:>3} ms: {}", summarize(&calls)?);
            }
        }
    }
    Ok(())
}

fn summarize(calls: &[(usize, String)]) -> Result<String, Failure> {
    let count = |outcome: &str| calls.iter().filter(|(_, line)| line.starts_with(outcome)).count();
    let mut millis = Vec::new();
    for (_, line) in calls {
        millis.push(line.split_once(' ').ok_or("no latency")?.1.parse::<u64>()? / 1_000);
    }
    millis.sort_unstable();
    Ok(format!(
        "{:>3} of {} granted, {:>3} errors, {:.2} requests per call, answered in {:>4} ms (median), {:>4} ms (p99)",
        count("granted"),
        calls.len(),
        count("error"),
        f64::from(REQUESTS.load(Ordering::Relaxed)) / f64::from(u32::try_from(calls.len())?),
        millis[millis.len() / 2],
        millis[millis.len() * 99 / 100],
    ))
}

/// Adds the round trip, and counts each read from a client as a request, or each script in a Redis pipeline.
async fn start_proxy(server: SocketAddr) -> std::io::Result<SocketAddr> {
    let forward = |client: TcpStream, server: TcpStream| async {
        let (mut requests, mut client) = client.into_split();
        let (mut responses, mut server) = server.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut client).await });
        let mut buffer = vec![0; 1 << 20];
        while let length @ 1.. = requests.read(&mut buffer).await? {
            let scripts = String::from_utf8_lossy(&buffer[..length]).matches("EVALSHA").count();
            REQUESTS.fetch_add(u32::try_from(scripts.max(1))?, Ordering::Relaxed);
            server.write_all(&buffer[..length]).await?;
        }
        Ok::<_, Failure>(())
    };
    proxy::start(proxy::with_latency(server, ROUND_TRIP).await?, forward).await
}

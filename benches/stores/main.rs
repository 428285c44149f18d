//! Measures an uncontended lock and unlock. Each store is compared with a baseline: the same two requests, sent by hand
//! over the same driver. The variants' rounds are interleaved, and the tables show medians and ratios, because times
//! differ from machine to machine.
//!
//! `cargo bench --all-features --bench stores` measures everything, `-- redis sqlite` only these stores, and `-- growth` the cost of
//! many keys and many waiting tasks. The program starts the servers on loopback with their default durability, and
//! ends them. `-- burst` or `-- burst etcd` measures overload instead.
//! `-- redis 1000` only runs that many cycles of the API, for a profiler; see `benches/instructions.sh`.

#![allow(clippy::print_stdout, reason = "the program prints a report")]

mod burst;
mod growth;
#[path = "../../tests/servers/mod.rs"]
mod servers;
mod store;
mod table;

use std::time::{Duration, Instant};

use lockattr::lease::{self, Lease, Owner};
use lockattr::store::{MemoryStore, MongoDbStore, MySqlStore, PostgresStore, RedisStore, SqliteStore, Store};
use lockattr::{LockError, Locker, distributed_lock};
use servers::mariadb::MariaDb;
use servers::mongodb::MongoDb;
use servers::postgres::Postgres;
use servers::redis::Redis;
use servers::{Failure, Program, Server};
use store::{Apart, ByHand, Nothing};
use table::Table;
use tokio::runtime::{Builder, Handle};

const ALL: [&str; 7] = ["memory", "sqlite", "redis", "postgres", "mysql", "mongodb", "growth"];
/// The number of rounds of each variant. Rounds are short and many, so that other load on the machine affects all
/// variants alike.
const ROUNDS: usize = 301;
/// How long a round takes.
const ROUND: Duration = Duration::from_millis(4);
/// How long one store may take at most.
const LONGEST: Duration = Duration::from_secs(20);
const TASKS: u32 = 64;
const CYCLES_OF_A_TASK: u32 = 10;

const WAYS: [&str; 6] = [
    "by hand, the driver on a thread of its own",
    "by hand, the driver on this runtime",
    "the store's two requests",
    "acquire and release",
    "run",
    "the attribute",
];

#[distributed_lock(key = "cycle:{id}", locker = locker)]
async fn locked(locker: &Locker, id: u32) -> Result<u32, LockError> {
    Ok(id)
}

fn lease(id: u32) -> Lease {
    Lease::new(format!("cycle:{id}"), Owner::random(), Duration::from_secs(60))
}

async fn by_hand(driver: impl ByHand, id: u32) {
    let lease = lease(id);
    driver.acquire(&lease).await;
    driver.release(&lease).await;
}

async fn by_store(store: impl Store, id: u32) {
    let lease = lease(id);
    store.acquire(&lease).await.expect("the store answers");
    store.release(&lease, None).await.expect("the store answers");
}

async fn by_api(locker: Locker, id: u32) {
    let guard = locker.lock(format!("cycle:{id}")).acquire().await.expect("the key is free");
    guard.release().await.expect("the lock was held");
}

/// Measures sequential cycles, in every variant that exists for this store.
async fn alone(title: &str, off_thread: impl ByHand, local: impl ByHand, store: impl Store + Clone) {
    let locker = Locker::new(store.clone());
    let mut table = Table::new(&WAYS);
    let start = Instant::now();
    for _ in (0..ROUNDS).take_while(|_| start.elapsed() < LONGEST) {
        if !off_thread.is_nothing() {
            table.round(0, ROUND, async |id| by_hand(off_thread.clone(), id).await).await;
            table.round(1, ROUND, async |id| by_hand(local.clone(), id).await).await;
        }
        table.round(2, ROUND, async |id| by_store(store.clone(), id).await).await;
        table.round(3, ROUND, async |id| by_api(locker.clone(), id).await).await;
        table
            .round(4, ROUND, async |id| {
                locker.lock(format!("cycle:{id}")).run(async |_| id).await.expect("the key is free");
            })
            .await;
        table
            .round(5, ROUND, async |id| {
                locked(&locker, id).await.expect("the key is free");
            })
            .await;
    }
    table.print(&format!("{title}, one cycle"));
}

/// Measures the time per cycle with [`TASKS`] concurrent tasks, each on a different key.
async fn together<F: Future<Output = ()> + Send + 'static>(
    cycle: impl Fn(u32) -> F + Clone + Send + 'static,
) -> Duration {
    let start = Instant::now();
    let tasks: Vec<_> = (0..TASKS)
        .map(|id| {
            let cycle = cycle.clone();
            tokio::spawn(async move {
                for _ in 0..CYCLES_OF_A_TASK {
                    cycle(id).await;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("no panic");
    }
    start.elapsed() / (TASKS * CYCLES_OF_A_TASK)
}

/// A runtime on a dedicated thread, like the keeper's.
fn thread() -> Handle {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    handle
}

async fn redis(url: &str) {
    let connect = async |plain| store::redis::connect(url, plain).await;
    let (local, plain) = (connect(false).await, connect(true).await);
    let address = url.to_owned();
    let off_thread = thread().spawn(async move { store::redis::connect(&address, false).await });
    let off_thread = off_thread.await.expect("no panic");
    let store = RedisStore::connect(url).await.expect("the server runs");
    alone("Redis", off_thread.clone(), local.clone(), store.clone()).await;

    let mut table = Table::new(&[WAYS[0], WAYS[1], WAYS[2], WAYS[3], "`SET NX PX` by hand on this runtime"]);
    let locker = Locker::new(store.clone());
    for _ in 0..ROUNDS {
        let (off_thread, local, plain) = (off_thread.clone(), local.clone(), plain.clone());
        let (store, locker) = (store.clone(), locker.clone());
        table.add(0, together(move |id| by_hand(off_thread.clone(), id)).await);
        table.add(1, together(move |id| by_hand(local.clone(), id)).await);
        table.add(2, together(move |id| by_store(store.clone(), id)).await);
        table.add(3, together(move |id| by_api(locker.clone(), id)).await);
        table.add(4, together(move |id| by_hand(plain.clone(), id)).await);
    }
    table.print(&format!("Redis, {TASKS} tasks on {TASKS} keys, time a cycle"));
}

/// Starts a store's server, and returns it with its URL.
fn started(program: impl Program + 'static) -> Result<(Server, String), Failure> {
    let server = Server::start(program)?;
    let url = server.url();
    Ok((server, url))
}

async fn measure(name: &str) -> Result<(), Failure> {
    match name {
        "memory" => alone("Memory", Nothing, Nothing, MemoryStore::new()).await,
        "sqlite" => {
            let folder = tempfile::tempdir()?;
            let file = folder.path().join("by-hand.db");
            let store = SqliteStore::open(folder.path().join("locks.db")).await?;
            // The store creates the table in the file.
            drop(SqliteStore::open(&file).await?);
            let by_hand = store::sqlite::connect(&file).await?;
            alone("SQLite", Apart::new(by_hand.clone(), thread()), by_hand, store).await;
        }
        "redis" => {
            let (_server, url) = started(Redis::default())?;
            redis(&url).await;
        }
        "postgres" => {
            let (_server, url) = started(Postgres::default().migrating())?;
            let store = PostgresStore::connect(&url).await?;
            let local = store::postgres::connect(&url).await?;
            let thread = thread();
            let off_thread = thread.spawn(async move { store::postgres::connect(&url).await }).await??;
            alone("PostgreSQL", Apart::new(off_thread, thread), local, store).await;
        }
        "mysql" => {
            let (_server, url) = started(MariaDb::default().migrating())?;
            let store = MySqlStore::connect(&url).await?;
            let local = store::mysql::connect(&url).await?;
            let thread = thread();
            let off_thread = thread.spawn(async move { store::mysql::connect(&url).await }).await??;
            alone("MariaDB", Apart::new(off_thread, thread), local, store).await;
        }
        "mongodb" => {
            let (_server, url) = started(MongoDb::default())?;
            let store = MongoDbStore::connect(&url).await?;
            let local = store::mongodb::connect(&url).await?;
            let thread = thread();
            let off_thread = thread.spawn(async move { store::mongodb::connect(&url).await }).await??;
            alone("MongoDB", Apart::new(off_thread, thread), local, store).await;
        }
        "growth" => {
            let (_server, url) = started(Redis::default())?;
            growth::keys(&url).await?;
            growth::waiters().await?;
        }
        other => return Err(format!("`{other}` is unknown; there are {}", ALL.join(", ")).into()),
    }
    Ok(())
}

/// Runs only cycles of the API, in memory or on a Redis that it starts.
async fn repeat(name: &str, cycles: u32) -> Result<(), Failure> {
    let server = if name == "redis" { Some(started(Redis::default())?) } else { None };
    let url = server.as_ref().map_or("memory:", |(_, url)| url);
    let locker = Locker::connect(url).await?;
    for id in 0..cycles {
        by_api(locker.clone(), id % 16).await;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    // Cargo adds its own options.
    let words: Vec<_> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    if let [name, cycles] = words[..]
        && let Ok(cycles) = cycles.parse()
    {
        return repeat(name, cycles).await;
    }
    if let ["burst", stores @ ..] = &words[..] {
        for store in if stores.is_empty() { &burst::STORES[..] } else { stores } {
            burst::measure(store).await?;
        }
        return Ok(());
    }
    for name in if words.is_empty() { &ALL[..] } else { &words[..] } {
        if let Err(error) = measure(name).await {
            println!("\n{name}: {error}");
        }
    }
    Ok(())
}

//! Measures the cost of many keys and of many waiting tasks.

use std::time::{Duration, Instant};

use lockattr::store::{MemoryStore, RedisStore};
use lockattr::{Locker, Wait};

use crate::locker_cycle;
use crate::servers::Failure;

const KEY_COUNTS: [u32; 5] = [1, 10, 100, 1_000, 10_000];
const ROUNDS: u32 = 5;
const ROUND_DURATION: Duration = Duration::from_millis(400);
const WAITERS: usize = 100_000;

/// Measures a cycle over more and more keys. The server keeps a record of each key.
pub(crate) async fn measure_keys(url: &str) -> Result<(), Failure> {
    let locker = Locker::new(RedisStore::connect(url).await?);
    let mut cycles = KEY_COUNTS.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (keys, cycles) in KEY_COUNTS.iter().zip(&mut cycles) {
            let (start, mut done) = (Instant::now(), 0);
            while start.elapsed() < ROUND_DURATION {
                locker_cycle(locker.clone(), done % keys).await;
                done += 1;
            }
            cycles.push(start.elapsed() / done);
        }
    }
    println!("\nRedis, acquire and release, with this many keys in turn");
    for (keys, cycles) in KEY_COUNTS.iter().zip(&mut cycles) {
        cycles.sort();
        println!("  {keys:>6}  {:>10.2?}", cycles[cycles.len() / 2]);
    }
    Ok(())
}

/// Measures the memory of tasks that wait for one key.
pub(crate) async fn measure_waiters() -> Result<(), Failure> {
    let locker = Locker::new(MemoryStore::new());
    let held = locker.lock("k").acquire().await?;
    let wait = |locker: Locker| async move { locker.lock("k").wait(Wait::Forever).acquire().await.map(drop) };
    let future = size_of_val(&wait(locker.clone()));
    let before = resident_bytes()?;
    let tasks: Vec<_> = (0..WAITERS).map(|_| tokio::spawn(wait(locker.clone()))).collect();
    // This thread runs the runtime, so all tasks run once before this one continues.
    tokio::task::yield_now().await;
    let each = (resident_bytes()? - before) / WAITERS;
    println!("\n{WAITERS} tasks that wait for one key");
    println!("  {each} bytes each, {future} of them the task's own future");
    let start = Instant::now();
    held.release().await?;
    for task in tasks {
        task.await??;
    }
    println!("  {:.2?} per task until all have had it", start.elapsed() / u32::try_from(WAITERS)?);
    Ok(())
}

/// The resident memory of this process, in bytes.
fn resident_bytes() -> Result<usize, Failure> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .ok_or("the kernel does not report the memory")?;
    let kibibytes: usize = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kibibytes * 1024)
}

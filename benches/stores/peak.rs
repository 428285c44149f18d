//! A service behind a timeout, for each kind of call: a normal load, a tenfold peak, and the normal load again.

use std::time::Duration;

use lockattr::{LockBuilder, LockError, Locker};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::burst::{CallKind, lock_two_keys, start_store};
use crate::servers::Failure;

pub(crate) const STORES: [&str; 5] = ["postgres", "mysql", "mongodb", "etcd", "redis"];
const CALLER_TIMEOUT: Duration = Duration::from_millis(500);
const PHASE_DURATION: Duration = Duration::from_secs(5);
/// The load of each phase, in percent of the capacity.
const PHASE_LOADS: [u32; 4] = [40, 400, 40, 40];
const STEADY_TASKS: u32 = 32;
const HOUR: Duration = Duration::from_secs(3600);

const CALL_KINDS: [CallKind; 5] = [
    ("one key", |locker, key| locker.lock(key)),
    ("two keys", |locker, key| lock_two_keys(locker, &key)),
    ("webhook recipe", |locker, key| locker.lock(key).min_hold(HOUR).rerun_failed(true)),
    ("`once_per`", |locker, key| locker.lock(key).once_per(HOUR)),
    ("reader", |locker, key| locker.lock(key).read(true)),
];

pub(crate) async fn measure(store: &str) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let (_server, url) = start_store(store, directory.path()).await?;
    println!(
        "\n| {store} | capacity per second | served before | served in the peak, against the capacity | \
         served 0 to 5 s after | served 5 to 10 s after |"
    );
    println!("|---|--:|--:|--:|--:|--:|");
    for (number, kind) in CALL_KINDS.into_iter().enumerate() {
        let locker = Locker::connect(&url).await?.prefix(&format!("{number}:"))?;
        measure_peak(&locker, kind).await?;
        while !locker.shutdown(Duration::ZERO).await.is_empty() {}
    }
    Ok(())
}

async fn run_call(request: LockBuilder) -> Result<(), LockError> {
    request.run_fallible(async |_| Ok::<(), ()>(())).await.map(drop)
}

/// How many calls a steady load completes in one phase.
async fn capacity(locker: &Locker, (_, request): CallKind) -> Result<u32, LockError> {
    let (end, mut tasks) = (Instant::now() + PHASE_DURATION, JoinSet::new());
    for task in 0..STEADY_TASKS {
        let locker = locker.clone();
        tasks.spawn(async move {
            let mut done = 0_u32;
            while Instant::now() < end {
                run_call(request(&locker, format!("steady:{task}:{done}"))).await?;
                done += 1;
            }
            Ok::<_, LockError>(done)
        });
    }
    tasks.join_all().await.into_iter().sum()
}

async fn measure_peak(locker: &Locker, kind: CallKind) -> Result<(), Failure> {
    let capacity = capacity(locker, kind).await?;
    let offered = PHASE_LOADS.map(|load| (capacity * load / 100).max(1));
    let (mut phase_start, mut calls) = (Instant::now(), JoinSet::new());
    for (phase, count) in offered.into_iter().enumerate() {
        for call in 0..count {
            sleep_until(phase_start + PHASE_DURATION * call / count).await;
            let call = run_call(kind.1(locker, format!("{phase}:{call}")));
            calls.spawn(async move { (phase, matches!(timeout(CALLER_TIMEOUT, call).await, Ok(Ok(())))) });
        }
        phase_start += PHASE_DURATION;
    }
    let mut served = [0_u32; PHASE_LOADS.len()];
    for (phase, is_served) in calls.join_all().await {
        served[phase] += u32::from(is_served);
    }
    let [before, after, later] = [0, 2, 3].map(|phase| served[phase] * 100 / offered[phase]);
    let (rate, peak) = (u64::from(capacity) / PHASE_DURATION.as_secs(), served[1] * 100 / capacity.max(1));
    println!("| {} | {rate} | {before}% | {peak}% | {after}% | {later}% |", kind.0);
    Ok(())
}

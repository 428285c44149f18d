//! A job that its own schedule starts, in real processes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockattr::{Locker, Schedule, ScheduledRun, Wait};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::children::{ChildProcess, wait_for_file, write_file};
use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::WarningCounter;

const TEST: &str = "ticks::each_time_has_one_success_or_start_through_failures_restarts_and_an_outage";
const DIRECTORY_ENV: &str = "LOCKATTR_TEST_TICKS";
/// In seconds. A run may start during the first half.
const PERIOD: u64 = 10;

// The scheduled times, counted from the first, and what happens at each.
const PANIC: u64 = 0;
const SHORT_FAILURE: u64 = 1;
const KILL: u64 = 2;
const ROLLING_RESTART: u64 = 3;
const OUTAGE: u64 = 4;

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Adds a byte to a file, and returns its new length.
fn count(directory: &Path, name: &str) -> u64 {
    let mut file = File::options().create(true).append(true).open(directory.join(name)).unwrap();
    file.write_all(b".").unwrap();
    file.metadata().unwrap().len()
}

async fn run_job(directory: &Path, job: &str, first: u64, time: SystemTime) -> anyhow::Result<()> {
    let index = (unix_seconds(time) - first) / PERIOD;
    match (index, count(directory, &format!("{job}-started-{index}"))) {
        (PANIC, ..=3) => std::panic::resume_unwind(Box::new("a bad row")),
        (SHORT_FAILURE, _) if time.elapsed()? < Duration::from_millis(1_500) => {
            anyhow::bail!("no mail server")
        }
        (KILL | ROLLING_RESTART, 1) => {
            write_file(directory, &format!("{job}-hangs-{index}"), &std::process::id().to_string());
            std::future::pending().await
        }
        _ => count(directory, &format!("{job}-succeeded-{index}")),
    };
    Ok(())
}

async fn serve(directory: PathBuf) {
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let locker = Locker::connect(&wait_for_file(&directory, "url").await).await.unwrap();
    write_file(&directory, &format!("ready-{}", std::process::id()), "");
    let first: u64 = wait_for_file(&directory, "first").await.parse().unwrap();
    let schedule =
        Schedule::with_time_zone(&format!("{}/{PERIOD} * * * * *", first % PERIOD), "UTC").unwrap();
    let rerun = locker.lock("rerun").rerun_failed(true);
    let once = locker.lock("once").max_hold(Duration::from_secs(3));
    for request in [rerun, once] {
        let directory = directory.clone();
        let request = request.expires(Duration::from_secs(2)).wait(Wait::Forever);
        let body = async move |run: ScheduledRun| run_job(&directory, run.key(), first, run.time()).await;
        tokio::spawn(request.on_schedule(schedule.clone(), body));
    }
    terminate.recv().await;
    locker.shutdown(Duration::from_millis(100)).await;
}

async fn start_three(directory: &Path) -> BTreeMap<u32, ChildProcess> {
    let children = [(); 3].map(|()| ChildProcess::start(TEST, DIRECTORY_ENV, directory));
    for child in &children {
        wait_for_file(directory, &format!("ready-{}", child.0.id())).await;
    }
    children.into_iter().map(|child| (child.0.id(), child)).collect()
}

#[tokio::test]
async fn each_time_has_one_success_or_start_through_failures_restarts_and_an_outage() {
    if let Some(directory) = std::env::var_os(DIRECTORY_ENV) {
        return serve(directory.into()).await;
    }
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let event = async |name: &str, index: u64| wait_for_file(directory, &format!("{name}-{index}")).await;
    let mut redis = Server::start(Redis::durable()).unwrap();
    write_file(directory, "url", &redis.url());
    let mut children = start_three(directory).await;
    // The time before this one is too long ago for a run at startup.
    let first = unix_seconds(SystemTime::now()) + 2;
    write_file(directory, "first", &first.to_string());

    let pid = event("rerun-hangs", KILL).await.parse().unwrap();
    children.remove(&pid).unwrap();

    // The standby ends before the run, so only a new process can take over.
    let pid = event("rerun-hangs", ROLLING_RESTART).await.parse().unwrap();
    let runner = children.remove(&pid).unwrap();
    for mut child in children.into_values().chain([runner]) {
        child.signal(Signal::TERM);
        assert!(child.0.wait().unwrap().success());
    }
    assert!(!directory.join(format!("rerun-succeeded-{ROLLING_RESTART}")).exists());
    let _children = start_three(directory).await;

    let sleep_until =
        |time: SystemTime| tokio::time::sleep(time.duration_since(SystemTime::now()).unwrap_or_default());
    let tick = UNIX_EPOCH + Duration::from_secs(first + OUTAGE * PERIOD);
    sleep_until(tick - Duration::from_secs(2)).await;
    redis.kill().unwrap();
    sleep_until(tick + Duration::from_millis(500)).await;
    redis.restart().unwrap();
    event("rerun-succeeded", OUTAGE).await;
    event("once-succeeded", OUTAGE).await;
    // Until then, a standby could still repeat a run.
    sleep_until(tick + Duration::from_secs(PERIOD / 2)).await;

    let total = |name: &str, index: u64| {
        fs::metadata(directory.join(format!("{name}-{index}"))).map_or(0, |file| file.len())
    };
    for index in PANIC..=OUTAGE {
        assert_eq!(total("rerun-succeeded", index), 1, "time {index}");
        let starts = total("once-started", index);
        assert!(
            starts == 1 || starts == 0 && matches!(index, KILL | ROLLING_RESTART),
            "time {index}: {starts}"
        );
    }
    assert_eq!(total("rerun-started", PANIC), 4);
}

fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => std::thread::park(),
        }
    }
}

#[test]
fn a_tick_needs_no_runtime_and_survives_a_dropped_future() {
    let schedule = Schedule::with_time_zone("*/2 * * * * *", "UTC").unwrap();
    let mut ticks = schedule.ticks();
    let mut last = None;
    let mut seen = 0;
    while seen < 2 {
        if let Poll::Ready(time) = pin!(ticks.tick()).poll(&mut Context::from_waker(Waker::noop())) {
            assert!(last.is_none_or(|last| schedule.next_after(last) == Some(time)));
            last = Some(time);
            seen += 1;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(Some(block_on(ticks.tick())) > last);
}

#[test]
fn a_ticker_warns_once_of_the_times_that_it_passes_over() {
    let warnings = WarningCounter::default();
    let _subscriber = tracing::subscriber::set_default(warnings.clone());
    let mut ticks = Schedule::with_time_zone("* * * * * *", "UTC").unwrap().ticks();
    for _ in 0..2 {
        // A run that outlasts two scheduled times.
        std::thread::sleep(Duration::from_secs(2));
        block_on(ticks.tick());
        assert_eq!(warnings.count(), 1);
    }
}

#[test]
fn the_nightly_example_runs_and_stops_on_sigterm() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = crate::programs::example("nightly_job");
    command.envs([("REPORT_AT", "* * * * * *"), ("DIGEST_AT", "* * * * * *"), ("ADDRESS", "127.0.0.1:0")]);
    let mut child = ChildProcess(command.current_dir(&directory).stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines();
    for message in ["writing the report", "sending the digest"].repeat(2) {
        assert!(lines.any(|line| line.unwrap().contains(message)));
    }
    child.signal(Signal::TERM);
    assert!(child.0.wait().unwrap().success());
}

#[test]
fn a_ticker_starts_with_the_latest_time_only_within_its_allowance() {
    use futures_util::FutureExt as _;

    let due = unix_seconds(SystemTime::now()) / 3600 * 3600 - 2 * 3600;
    let schedule = Schedule::with_time_zone(&format!("0 {} * * *", due / 3600 % 24), "UTC").unwrap();

    for (hours, expected) in [(1, None), (4, Some(due))] {
        let mut ticks = schedule.ticks().start_within(Duration::from_secs(hours * 3600));
        assert_eq!(ticks.tick().now_or_never().map(unix_seconds), expected);
        assert_eq!(ticks.tick().now_or_never(), None);
    }
}

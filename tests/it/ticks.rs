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

use lockattr::{Locker, Schedule, distributed_lock};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::children::{ChildProcess, wait_for_file, write_file};
use crate::support::WarningCounter;

const TEST: &str = "ticks::each_time_has_one_success_through_a_kill_and_a_rolling_restart";
const DIRECTORY_ENV: &str = "LOCKATTR_TEST_TICKS";
const PERIOD: u64 = 10;

/// Stops at a barrier if the parent has asked for one, and otherwise records its success.
#[distributed_lock(
    key = "report", once_per = schedule, rerun_failed, catch_up, expires = 1, wait = "1h", on_busy = skip_done
)]
async fn report(schedule: &Schedule, directory: &Path, time: u64) -> anyhow::Result<()> {
    if fs::remove_file(directory.join("barrier")).is_ok() {
        write_file(directory, "stopped", &format!("{} {time}", std::process::id()));
        std::future::pending::<()>().await;
    }
    let mut successes = File::options().create(true).append(true).open(directory.join("successes"))?;
    successes.write_all(format!("{time}\n").as_bytes())?;
    write_file(directory, &format!("done-{time}"), "");
    Ok(())
}

async fn serve(directory: PathBuf) {
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    lockattr::install(Locker::connect(&format!("sqlite:{}/locks.db", directory.display())).await.unwrap());
    let mut shutdown = tokio::spawn(async move {
        terminate.recv().await;
        lockattr::shutdown(Duration::from_millis(100)).await;
    });
    let schedule = Schedule::with_time_zone(&format!("*/{PERIOD} * * * * *"), "UTC").unwrap();
    let mut ticks = schedule.ticks().start_within(Duration::from_secs(PERIOD));
    write_file(&directory, &format!("ready-{}", std::process::id()), "");
    loop {
        let time = tokio::select! {
            _ = &mut shutdown => return,
            time = ticks.tick() => time,
        };
        assert!(time <= SystemTime::now());
        // A shutdown fails the call. The parent checks what has succeeded.
        report(&schedule, &directory, time.duration_since(UNIX_EPOCH).unwrap().as_secs()).await.ok();
    }
}

async fn start_three(directory: &Path) -> BTreeMap<u32, ChildProcess> {
    let children = [(); 3].map(|()| ChildProcess::start(TEST, DIRECTORY_ENV, directory));
    for child in &children {
        wait_for_file(directory, &format!("ready-{}", child.0.id())).await;
    }
    children.into_iter().map(|child| (child.0.id(), child)).collect()
}

/// Stops the next run inside its body. Returns its process and its scheduled time.
async fn stop_next_run(directory: &Path) -> (u32, u64) {
    write_file(directory, "barrier", "");
    let stopped = wait_for_file(directory, "stopped").await;
    fs::remove_file(directory.join("stopped")).unwrap();
    let (pid, time) = stopped.split_once(' ').unwrap();
    (pid.parse().unwrap(), time.parse().unwrap())
}

#[tokio::test]
async fn each_time_has_one_success_through_a_kill_and_a_rolling_restart() {
    if let Some(directory) = std::env::var_os(DIRECTORY_ENV) {
        return serve(directory.into()).await;
    }
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut children = start_three(directory).await;
    // A run at startup may come too late in its window for a standby to repeat it.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let first = (now + 1).next_multiple_of(PERIOD);
    wait_for_file(directory, &format!("done-{first}")).await;

    let (pid, killed) = stop_next_run(directory).await;
    children.remove(&pid).unwrap();
    wait_for_file(directory, &format!("done-{killed}")).await;

    // The standby ends before the run, so only a new process can take over.
    let (pid, cut) = stop_next_run(directory).await;
    let runner = children.remove(&pid).unwrap();
    for mut child in children.into_values().chain([runner]) {
        child.signal(Signal::TERM);
        assert!(child.0.wait().unwrap().success());
    }
    assert!(!directory.join(format!("done-{cut}")).exists());
    let _children = start_three(directory).await;
    wait_for_file(directory, &format!("done-{}", cut + PERIOD)).await;

    let successes = fs::read_to_string(directory.join("successes")).unwrap();
    let times = successes.lines().map(|line| line.parse::<u64>().unwrap()).filter(|time| *time >= first);
    assert_eq!(times.collect::<Vec<_>>(), [first, killed, cut, cut + PERIOD]);
    assert_eq!(cut, first + 2 * PERIOD);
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
    let mut command = crate::examples::example("nightly_job");
    command.env("REPORT_SCHEDULE", "* * * * * *").current_dir(&directory).stdout(Stdio::piped());
    let mut child = ChildProcess(command.spawn().unwrap());
    let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines();
    for _ in 0..2 {
        assert_eq!(lines.next().unwrap().unwrap(), "writing the report");
    }
    child.signal(Signal::TERM);
    assert!(child.0.wait().unwrap().success());
}

//! Holders that are killed or stopped by a signal, with a SQLite store.
//!
//! A child runs this test binary, with an environment variable that selects its role.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use lockattr::lease::{Record, RecordState};
use lockattr::store::SqliteStore;
use lockattr::{LockError, Locker, distributed_lock};
use rustix::process::{Pid, Signal, kill_process};

use crate::children::{ChildProcess, wait_for_file, write_file};
use crate::programs::{example, successful_output_lines};

const DIRECTORY_ENV: &str = "LOCKATTR_TEST_DIRECTORY";
const EXPIRES: Duration = Duration::from_secs(1);
/// Far longer than any step here takes.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn killing_the_holder_in_the_quickstart_example_loses_no_update() {
    let mut quickstart = example("quickstart").stdout(Stdio::piped()).spawn().expect("it starts");
    let mut stdout = BufReader::new(quickstart.stdout.take().expect("it is piped"));
    let mut first = String::new();
    stdout.read_line(&mut first).expect("a line");
    let pids: Vec<u32> = first.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    assert_eq!(pids.len(), 4, "{first}");

    let directory = std::env::temp_dir().join(format!("lockattr-quickstart-{}", quickstart.id()));
    let locker = locker(&directory).await;
    // Kill the process that holds the lock, so that the others have to wait for its lease.
    let (killed, token) = wait_for_holder(&locker, "account:7", |_| true).await;
    assert!(pids.contains(&killed), "{killed} holds the lock, and is none of {pids:?}");
    kill_process(Pid::from_raw(killed.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
    let at = Instant::now();
    wait_for_holder(&locker, "account:7", |pid| pid != killed).await;
    let idle = at.elapsed();
    // This allows two seconds for the expiry, one second between two attempts, and a margin for a busy machine.
    assert!(idle < Duration::from_secs(20), "nobody held the lock for {idle:?}");
    assert!(token > 0);

    let mut rest = Vec::new();
    stdout.read_to_end(&mut rest).expect("the rest");
    let status = quickstart.wait().expect("it ends");
    let lines = successful_output_lines("quickstart", &Output { status, stdout: rest, stderr: Vec::new() });
    assert!(lines.iter().any(|line| line.contains(&format!("process {killed} exited early"))), "{lines:?}");
    let result = lines.iter().find(|line| line.starts_with("locked: 0 lost of ")).expect("nothing is lost");
    let done: usize = result.split_whitespace().nth(4).and_then(|word| word.parse().ok()).expect("a number");
    assert!((300..400).contains(&done), "{result}");
}

/// The body of the stopped process. It sleeps at await points, and writes once if it ever gets there.
#[distributed_lock(key = "register", expires = EXPIRES, held = lease)]
async fn write_late(directory: &Path) -> Result<(), LockError> {
    let token = lease.token().get();
    write_file(directory, "token", &token.to_string());
    while !directory.join("go-on").exists() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    write_file(directory, "body-went-on", &write_fenced(directory, token).to_string());
    Ok(())
}

/// Writes to the register unless the token is smaller than the last one. Returns whether it wrote.
fn write_fenced(directory: &Path, token: u64) -> bool {
    let path = directory.join("register");
    let last = fs::read_to_string(&path).map_or(0, |text| text.parse().expect("a token"));
    if token >= last {
        write_file(directory, "register", &token.to_string());
    }
    token >= last
}

#[tokio::test]
async fn a_stopped_holder_is_stopped_for_good_and_writes_nothing_stale() {
    if let Some(directory) = std::env::var_os(DIRECTORY_ENV) {
        return run_holder(Path::new(&directory)).await;
    }
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path();
    let locker = locker(directory).await;
    let test = "processes::a_stopped_holder_is_stopped_for_good_and_writes_nothing_stale";
    let mut child = ChildProcess::start(test, DIRECTORY_ENV, directory);
    let stale: u64 = wait_for_file(directory, "token").await.parse().expect("a token");

    child.signal(Signal::STOP);
    let stopped = Instant::now();
    let guard = locker.lock("register").wait(STEP_TIMEOUT).acquire().await.expect("the lease expires");
    assert!(guard.token().get() > stale);
    assert!(write_fenced(directory, guard.token().get()));
    guard.release().await.expect("the lock is held");
    tokio::time::sleep((2 * EXPIRES).saturating_sub(stopped.elapsed())).await;
    // The key is free again, and the body has the file that it waits for. Only its lost lease keeps it from writing.
    write_file(directory, "go-on", "");
    child.signal(Signal::CONT);

    assert!(child.0.wait().expect("the holder ends").success());
    assert!(
        wait_for_file(directory, "outcome").await.starts_with("lost"),
        "the holder's call did not report the loss"
    );
    assert!(!directory.join("body-went-on").exists(), "the body was polled after its lock was lost");
    // If the stale write had been sent before the stop, the register would reject it.
    assert!(!write_fenced(directory, stale));
}

/// Runs in the child.
async fn run_holder(directory: &Path) {
    lockattr::install(locker(directory).await);
    let outcome = match write_late(directory).await {
        Ok(()) => "done".to_owned(),
        Err(error) if error.is_lost() => format!("lost: {error}"),
        Err(error) => format!("failed: {error}"),
    };
    write_file(directory, "outcome", &outcome);
}

async fn locker(directory: &Path) -> Locker {
    let path = directory.join("locks.db");
    Locker::new(SqliteStore::open(path).await.expect("the store opens"))
}

/// Waits until `key` is held by a process whose ID satisfies `accepts`. Returns that ID and the token.
async fn wait_for_holder(locker: &Locker, key: &str, accepts: impl Fn(u32) -> bool) -> (u32, u64) {
    let end = Instant::now() + STEP_TIMEOUT;
    while Instant::now() < end {
        if let Some(Record { token, state: RecordState::Held { holder, .. }, .. }) =
            locker.inspect(key).await.expect("the store answers")
            && accepts(holder.pid)
        {
            return (holder.pid, token.get());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("no such holder of {key} within {STEP_TIMEOUT:?}");
}

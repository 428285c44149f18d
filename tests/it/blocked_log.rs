//! The keeper calls the log subscriber, so the manual's non-blocking writer must keep a stalled pipe away from it.

use std::io::{Read as _, pipe};
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::{Fault, FaultStore, MemoryStore, Verb};
use tracing::Level;

use crate::children::ChildProcess;

const CHILD_ENV: &str = "LOCKATTR_TEST_BLOCKED_LOG";
const EXPIRES: Duration = Duration::from_secs(6);

#[tokio::test]
async fn a_lock_survives_a_stalled_pipe_behind_a_non_blocking_writer() {
    if std::env::var_os(CHILD_ENV).is_none() {
        // The keeper uses the global subscriber, which other tests must not inherit.
        let test = "blocked_log::a_lock_survives_a_stalled_pipe_behind_a_non_blocking_writer";
        assert!(ChildProcess::start(test, CHILD_ENV, "1").0.wait().unwrap().success());
        return;
    }
    let (mut input, output) = pipe().unwrap();
    let (writer, _flush) =
        tracing_appender::non_blocking::NonBlockingBuilder::default().buffered_lines_limit(16).finish(output);
    let dropped = writer.error_counter();
    tracing_subscriber::fmt().with_max_level(Level::DEBUG).with_writer(writer).init();
    tracing::info!("{}", "more than the pipe takes ".repeat(100_000));
    // A writer thread that started late would free a place in the full queue.
    input.read_exact(&mut [0]).unwrap();
    while dropped.dropped_lines() == 0 {
        tracing::info!("the queue fills");
    }

    let store = FaultStore::new(MemoryStore::new());
    let faults = store.faults();
    let guard = Locker::new(store).lock("k").expires(EXPIRES).acquire().await.unwrap();
    let before = dropped.dropped_lines();
    faults.once(Verb::Renew, Fault::Refuse);
    // The keeper logs the failure before it retries.
    while faults.calls(Verb::Renew) < 2 {
        guard.check().unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(dropped.dropped_lines() > before, "the keeper logged nothing");
    guard.release().await.unwrap();
}

//! A log writer that blocks stops no renewal. Each test runs itself again as a child process, because the keeper uses
//! the global subscriber, which other tests must not inherit.

use std::io::{self, Write};
use std::process::Command;
use std::time::Duration;

use lockattr::store::{Fault, FaultStore, MemoryStore, Verb};
use lockattr::{Guard, Locker};
use tracing::Level;
use tracing_subscriber::fmt::format::FmtSpan;

const CHILD_ENV: &str = "LOCKATTR_TEST_BLOCKED_LOG";
const EXPIRES: Duration = Duration::from_secs(3);

/// In the parent, runs `test` in a child that must pass, and returns its stderr.
fn stderr_of_child(test: &str) -> Option<String> {
    std::env::var_os(CHILD_ENV).is_none().then(|| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        let output = command
            .args(["--exact", &format!("blocked_log::{test}"), "--nocapture"])
            .env(CHILD_ENV, "1")
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    })
}

/// Makes the keeper log a loss for each of `count` locks. Keep the guards, or their release is logged too.
fn lose_locks(count: usize) -> Vec<Guard> {
    let locker = Locker::new(MemoryStore::new());
    let lock =
        |index| locker.lock(format!("lost:{index}")).max_hold(Duration::from_millis(200)).acquire_blocking();
    let guards = (0..count).map(|index| lock(index).unwrap()).collect();
    // The keeper works in the order of time, so it has noticed every loss when this call gives up.
    let blocker = locker.lock("blocker").acquire_blocking().unwrap();
    locker.lock("blocker").wait(Duration::from_secs(1)).acquire_blocking().unwrap_err();
    locker.blocking().release(blocker).unwrap();
    guards
}

#[test]
fn a_lock_is_renewed_while_its_body_holds_the_stream() {
    if let Some(log) = stderr_of_child("a_lock_is_renewed_while_its_body_holds_the_stream") {
        let line = log.lines().find(|line| line.contains("renewal failed, retrying")).expect(&log);
        assert!(line.contains(r#"template="export" store="memory" error=the request failed"#), "{line}");
        let line = log.lines().find(|line| line.contains("lock acquired")).expect(&log);
        assert!(line.contains("request{id=7}:lock.acquire{"), "{line}");
        return;
    }
    tracing_subscriber::fmt().with_max_level(Level::DEBUG).with_writer(io::stderr).init();
    let store = FaultStore::new(MemoryStore::new());
    let faults = store.faults();
    let locker = Locker::new(store);
    let _span = tracing::info_span!("request", id = 7).entered();
    let export = locker.blocking().run(locker.lock("export").expires(EXPIRES), |held| {
        let _stream = io::stderr().lock();
        // The keeper logs the failure before it retries.
        faults.once(Verb::Renew, Fault::Refuse);
        while held.remaining() > EXPIRES / 10 && faults.calls(Verb::Renew) < 4 {
            std::thread::sleep(Duration::from_millis(20));
        }
        faults.calls(Verb::Renew)
    });
    assert_eq!(export.unwrap(), 4);
}

/// Logs to stderr with span events, and names the thread that writes each line.
fn log_with_thread_names(level: Level) {
    let log = tracing_subscriber::fmt().with_max_level(level).with_writer(io::stderr);
    log.with_span_events(FmtSpan::FULL).with_thread_names(true).init();
}

#[tokio::test]
async fn the_keeper_writes_no_span_event_of_a_campaign() {
    if let Some(log) = stderr_of_child("the_keeper_writes_no_span_event_of_a_campaign") {
        assert!(log.contains("lock acquired") && !log.contains("lockattr-keeper"), "{log}");
        return;
    }
    log_with_thread_names(Level::TRACE);
    let locker = Locker::new(MemoryStore::new());
    let mut campaign = locker.lock("leader").campaign().unwrap();
    campaign.changed().await.unwrap().unwrap();
    drop(campaign);
    locker.lock("leader").wait(Duration::from_secs(60)).await.unwrap().release().await.unwrap();
}

#[test]
fn a_blocking_call_has_its_spans_on_its_own_thread() {
    if let Some(log) = stderr_of_child("a_blocking_call_has_its_spans_on_its_own_thread") {
        assert!(!log.contains("lockattr-keeper"), "{log}");
        for key in ["run", "try", "free"] {
            for span in ["lock.acquire", "lock.hold", "lock.release"] {
                let span = format!(r#"{span}{{template="{key}""#);
                assert!(log.contains(&span), "{span}: {log}");
            }
        }
        let line = log.lines().find(|line| line.contains("in the body")).expect(&log);
        assert!(line.contains("request:") && line.contains("lock.hold{"), "{line}");
        return;
    }
    log_with_thread_names(Level::TRACE);
    let locker = Locker::new(MemoryStore::new());
    let blocking = locker.blocking();
    let _span = tracing::info_span!("request").entered();
    blocking.run(locker.lock("run"), |_| tracing::info!("in the body")).unwrap();
    blocking.release(blocking.try_acquire(locker.lock("try")).unwrap()).unwrap();
    blocking.release(blocking.acquire_if_free(locker.lock("free")).unwrap().unwrap()).unwrap();
    locker.shutdown_blocking(Duration::ZERO).unwrap();
}

#[tokio::test]
async fn the_keeper_writes_no_warning_of_a_login() {
    if let Some(log) = stderr_of_child("the_keeper_writes_no_warning_of_a_login") {
        // The server may send a notice when it is stopped.
        let (log, _) = log.split_once("the test has ended").expect(&log);
        assert!(!log.contains("lockattr-keeper"), "{log}");
        assert!(log.contains("a login to the database warned: invalid value for parameter"), "{log}");
        let is_applications =
            |line: &str| line.contains("sqlx::postgres::notice: invalid value for parameter");
        assert!(log.lines().any(is_applications), "{log}");
        return;
    }
    let server = crate::stores::postgres::server::Server::start(&[]);
    server.execute("alter role postgres set default_text_search_config = 'missing'").await;
    log_with_thread_names(Level::INFO);
    // The keeper is the first to reach the driver's warning, which must stay enabled for the application's logins.
    let locker = Locker::new(server.notifying_store().await);
    let guard = locker.lock("k").await.unwrap();
    // The listener logs in separately, and again after its connection has failed.
    let mut last_pid = 0;
    for _ in 0..2 {
        let terminate = format!(
            "select pid, pg_terminate_backend(pid) from pg_stat_activity where query like 'LISTEN %' and pid <> {last_pid}"
        );
        last_pid = loop {
            assert!(locker.lock("k").wait(Duration::from_millis(100)).await.unwrap_err().is_busy());
            if let Some(row) = server.execute(&terminate).await.first() {
                break sqlx::Row::get::<i32, _>(row, 0);
            }
        };
    }
    guard.release().await.unwrap();
    lockattr::flush().await;
    tracing::info!("the test has ended");
}

#[test]
fn lines_beyond_the_queue_are_counted() {
    const LOCKS: usize = 5_000;
    if let Some(log) = stderr_of_child("lines_beyond_the_queue_are_counted") {
        let notice = log.lines().find(|line| line.contains("log lines were dropped")).expect("a notice");
        let dropped: usize = notice.rsplit_once("lines=").unwrap().1.parse().unwrap();
        assert_eq!((log.matches("lock lost").count(), dropped), (4_096, LOCKS - 4_096));
        return;
    }
    tracing_subscriber::fmt().with_max_level(Level::WARN).with_writer(io::stderr).init();
    let stream = io::stderr().lock();
    std::mem::forget(lose_locks(LOCKS));
    drop(stream);
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(lockattr::flush());
}

/// Takes a tenth of a second for each line.
struct SlowStderr;

impl Write for SlowStderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        std::thread::sleep(Duration::from_millis(100));
        io::stderr().write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn an_exit_waits_for_the_lines_in_the_queue() {
    if let Some(log) = stderr_of_child("an_exit_waits_for_the_lines_in_the_queue") {
        assert_eq!(log.matches("lock lost").count(), 3, "{log}");
        return;
    }
    tracing_subscriber::fmt().with_max_level(Level::WARN).with_writer(|| SlowStderr).init();
    let stream = io::stderr().lock();
    std::mem::forget(lose_locks(3));
    drop(stream);
    std::process::exit(0);
}

//! Locks that are lost while the command runs: force-released, expired during a stop, or in a store that dies.

use std::fs;
use std::io::Read as _;
use std::process::Child;
use std::time::{Duration, Instant};

use lockattr::sqlx::{Connection as _, Executor as _, SqliteConnection};
use rustix::process::Signal;
use serde_json::Value;

use crate::servers::Server;
use crate::servers::redis::Redis;
#[cfg(feature = "zookeeper")]
use crate::servers::zookeeper::ZooKeeper;
use crate::support::{User, code, eventually, runs, send_to, text};

/// Waits for a run that `User::start_holder` started, and returns its exit code and output.
fn end(child: Child) -> (i32, String) {
    let output = child.wait_with_output().unwrap();
    (code(output.status), text(&output))
}

fn break_it(user: &User, words: &str) -> String {
    let token = user.show("k")["token"].to_string();
    let broken = user.lockattr("break k --token").arg(token).args(words.split_whitespace()).output().unwrap();
    assert!(broken.status.success(), "{}", text(&broken));
    text(&broken)
}

#[test]
fn a_broken_lock_stops_its_command() {
    let user = User::new();
    let running = user.hold(
        "-k k --expires 1",
        "trap 'echo told > told; exit 0' TERM; started; while :; do sleep 0.01; done",
    );
    let pid = running.id();
    let printed = break_it(&user, "");
    assert!(
        printed.contains(&format!("process {pid} on ")) && printed.contains("may keep running"),
        "{printed}"
    );
    let (code, printed) = end(running);
    assert_eq!(code, 75, "{printed}");
    assert!(printed.contains("lost the lock on k: the store "), "{printed}");
    assert!(user.file("told").exists());
}

#[test]
fn break_cannot_hit_the_next_holder() {
    let user = User::new();
    let first = user.hold("-k k", "started; exec sleep 1000");
    let old = user.show("k")["token"].to_string();
    send_to(&first, Signal::TERM);
    end(first);
    let next = user.hold("-k k", "started; exec sleep 1000");
    let broken = user.lockattr("break --json k --token").arg(&old).output().unwrap();
    assert_eq!(code(broken.status), 1);
    let printed: Value = serde_json::from_slice(&broken.stdout).unwrap();
    assert_eq!(printed, serde_json::json!({ "ended": false, "holders": [], "may_run_ms": 0.0 }));
    assert_eq!(user.state("k"), "held");
    send_to(&next, Signal::TERM);
    assert_eq!(end(next).0, 143);
}

#[test]
fn with_warn_the_command_runs_on_and_is_no_success() {
    let user = User::new();
    for (own, expected) in [(0, 75), (3, 3)] {
        let text = format!("started; while ! [ -e go ]; do sleep 0.01; done; exit {own}");
        let mut running = user.hold("-k k --expires 3 --on-lost warn", &text);
        break_it(&user, "--json");
        // Its first output is the notice of the loss.
        running.stderr.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        assert!(running.try_wait().unwrap().is_none());
        fs::write(user.file("go"), "").unwrap();
        let (code, printed) = end(running);
        assert_eq!(code, expected, "{printed}");
        assert!(printed.contains("the command continues without the lock"), "{printed}");
        fs::remove_file(user.file("go")).unwrap();
    }
}

/// A stopped run cannot kill its command, so the watchdog does.
#[test]
fn a_run_that_oversleeps_finds_its_command_dead() {
    // Use Redis, because a process that is stopped during a SQLite write blocks all others.
    let server = Server::start(Redis::default()).unwrap();
    let user = User::of(&server.url());
    // The command ignores SIGTERM, so only SIGKILL stops it.
    let running = user.hold("-k k --expires 1", "trap '' TERM; started; while :; do sleep 0.01; done");
    let command = user.number("pid");
    send_to(&running, Signal::STOP);
    // The old command must be dead before the next holder runs.
    let next = format!("! kill -0 {command} 2> /dev/null || grep -q Z /proc/{command}/stat");
    assert_eq!(code(user.shell("-k k -w 60", &next).status().unwrap()), 0);
    send_to(&running, Signal::CONT);
    let (code, printed) = end(running);
    assert_eq!(code, 75, "{printed}");
    assert!(printed.contains("lost the lock"), "{printed}");
}

#[test]
fn an_expired_lock_stays_in_place_for_a_lock_delay() {
    let user = User::new();
    let holder = user.hold("-k k --expires 0.5", "started; exec sleep 1000");
    send_to(&holder, Signal::KILL);
    assert_eq!(end(holder).0, 137);
    let run = |words| code(user.lockattr(&format!("run -k k {words} -- true")).status().unwrap());
    assert_eq!(run("-w 2 --lock-delay 1h"), 1);
    assert_eq!(run("-w 60"), 0);
}

#[test]
fn a_short_stop_does_no_harm() {
    let user = User::new();
    let running = user.hold("-k k --expires 20", "started; while ! [ -e go ]; do sleep 0.01; done");
    send_to(&running, Signal::STOP);
    std::thread::sleep(Duration::from_millis(300));
    send_to(&running, Signal::CONT);
    fs::write(user.file("go"), "").unwrap();
    assert_eq!(end(running).0, 0);
}

#[test]
fn a_store_that_dies_ends_the_command_before_the_lease() {
    const EXPIRES: Duration = Duration::from_secs(3);
    let mut server = Server::start(Redis::default()).unwrap();
    let user = User::of(&server.url());
    // The shell records SIGTERM, but does not exit.
    let stubborn = "trap 'echo told > told' TERM; started; while :; do sleep 0.01; done";
    let running = user.hold("-k k --expires 3 --kill-after 0.5", stubborn);
    let command = user.number("pid");
    server.kill().unwrap();
    let killed = Instant::now();
    eventually("the command is told", || user.file("told").exists());
    assert!(runs(command), "it has time to end");
    eventually("the command is killed", || !runs(command));
    // The last renewal was sent before the server was killed.
    assert!(killed.elapsed() < EXPIRES, "{:?}", killed.elapsed());
    let (code, printed) = end(running);
    assert_eq!(code, 75, "{printed}");
    assert!(printed.contains("could not be renewed") && printed.contains("refused"), "{printed}");
}

#[cfg(feature = "zookeeper")]
#[test]
fn a_lease_that_the_store_cuts_is_not_lost() {
    // This caps leases at six seconds, whatever TTL is requested.
    let server = Server::start(ZooKeeper::alone().and("maxSessionTimeout=8000")).unwrap();
    let user = User::of(&server.url());
    let run = user.shell("-k k --expires 2m --kill-after 5", "sleep 2.5").output().unwrap();
    assert_eq!((code(run.status), &*text(&run)), (0, ""));
}

/// Another program briefly locks the SQLite file just as the command exits.
#[tokio::test]
async fn a_store_that_is_away_when_the_command_ends_gets_the_lock_back() {
    let user = User::of("sqlite:locks.db?busy_timeout=1");
    let run = user.hold("-k k", "started; while [ ! -e go ]; do sleep 0.1; done");
    let mut other = SqliteConnection::connect(user.file("locks.db").to_str().unwrap()).await.unwrap();
    other.execute("begin immediate").await.unwrap();
    fs::write(user.file("go"), "").unwrap();
    tokio::time::sleep(Duration::from_millis(1500)).await;
    other.execute("rollback").await.unwrap();
    let (code, printed) = end(run);
    assert_eq!(code, 0, "{printed}");
    assert_eq!(user.state("k"), "free", "{printed}");
}

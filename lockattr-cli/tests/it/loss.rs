//! Locks that are lost while the command runs: force-released, expired during a stop, or in a store that dies.

use std::fs;
use std::io::Read as _;
use std::process::Child;
use std::time::{Duration, Instant};

use lockattr::sqlx::{Connection as _, Executor as _, SqliteConnection};
use rustix::process::Signal;
use serde_json::Value;

use crate::servers::Server;
use crate::servers::redis::{Redis, with_grace};
#[cfg(feature = "zookeeper")]
use crate::servers::zookeeper::ZooKeeper;
use crate::support::{User, eventually, exit_code, is_running, output_text, signal_child};

/// Waits for a run that `User::start_holder` started, and returns its exit code and output.
fn wait_for_exit(child: Child) -> (i32, String) {
    let output = child.wait_with_output().unwrap();
    (exit_code(output.status), output_text(&output))
}

fn break_lock(user: &User, words: &str) -> String {
    let token = user.show("k")["token"].to_string();
    let broken = user.lockattr("break k --token").arg(token).args(words.split_whitespace()).output().unwrap();
    assert!(broken.status.success(), "{}", output_text(&broken));
    output_text(&broken)
}

#[test]
fn a_broken_lock_stops_its_command() {
    let user = User::new();
    let running = user.start_holder(
        "-k k --expires 3",
        "trap 'echo told > told; exit 0' TERM; started; while :; do sleep 0.01; done",
    );
    let pid = running.id();
    let printed = break_lock(&user, "");
    assert!(
        printed.contains(&format!("process {pid} on ")) && printed.contains("may keep running"),
        "{printed}"
    );
    let (code, printed) = wait_for_exit(running);
    assert_eq!(code, 75, "{printed}");
    assert!(printed.contains("lost the lock on k: the store "), "{printed}");
    assert!(user.file("told").exists());
}

#[test]
fn break_with_a_stale_token_leaves_the_next_holder_alone() {
    let user = User::new();
    let first = user.start_holder("-k k", "started; exec sleep 1000");
    let old = user.show("k")["token"].to_string();
    signal_child(&first, Signal::TERM);
    wait_for_exit(first);
    let next = user.start_holder("-k k", "started; exec sleep 1000");
    let broken = user.lockattr("break --json k --token").arg(&old).output().unwrap();
    assert_eq!(exit_code(broken.status), 1);
    let printed: Value = serde_json::from_slice(&broken.stdout).unwrap();
    assert_eq!(
        printed,
        serde_json::json!({ "ended": false, "holders": [], "may_run_ms": 0.0, "window_used": false })
    );
    assert_eq!(user.state("k"), "held");
    signal_child(&next, Signal::TERM);
    assert_eq!(wait_for_exit(next).0, 143);
}

#[test]
fn with_on_lost_warn_the_command_continues_but_the_run_fails() {
    let user = User::new();
    for (own, expected, options) in [(0, 75, ""), (3, 3, ""), (0, 75, "--json")] {
        let text = format!("started; while ! [ -e go ]; do sleep 0.01; done; exit {own}");
        let mut running = user.start_holder(&format!("-k k --expires 3 --on-lost warn {options}"), &text);
        break_lock(&user, "--json");
        // Its first output is the notice of the loss.
        running.stderr.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        assert!(running.try_wait().unwrap().is_none());
        fs::write(user.file("go"), "").unwrap();
        let (code, printed) = wait_for_exit(running);
        assert_eq!(code, expected, "{printed}");
        assert!(printed.contains("the command continues without the lock"), "{printed}");
        fs::remove_file(user.file("go")).unwrap();
    }
}

/// A stopped run cannot kill its command, so the watchdog does.
#[test]
fn the_watchdog_kills_the_command_of_a_run_stopped_past_its_lease() {
    // Use Redis, because a process that is stopped during a SQLite write blocks all others.
    let server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&server.url());
    // The command ignores SIGTERM, so only SIGKILL stops it.
    let running =
        user.start_holder("-k k --expires 3", "trap '' TERM; started; while :; do sleep 0.01; done");
    let command = user.wait_for_number("pid");
    signal_child(&running, Signal::STOP);
    // The old command must be dead before the next holder runs.
    let next = format!("! kill -0 {command} 2> /dev/null || grep -q Z /proc/{command}/stat");
    assert_eq!(exit_code(user.run_script("-k k -w 60", &next).status().unwrap()), 0);
    signal_child(&running, Signal::CONT);
    let (code, printed) = wait_for_exit(running);
    assert_eq!(code, 75, "{printed}");
    assert!(printed.contains("lost the lock"), "{printed}");
}

#[test]
fn an_expired_lock_stays_blocked_during_the_lock_delay() {
    let user = User::new();
    let holder = user.start_holder("-k k --expires 2 --no-takeover", "started; exec sleep 1000");
    signal_child(&holder, Signal::KILL);
    assert_eq!(wait_for_exit(holder).0, 137);
    let run = |words| exit_code(user.lockattr(&format!("run -k k {words} -- true")).status().unwrap());
    eventually("the lease expires", || user.state("k") == "free");
    assert_eq!(run("-w 0.5 --lock-delay 1h"), 1);
    assert_eq!(run("-w 60"), 0);
}

#[test]
fn a_short_sigstop_does_not_lose_the_lock() {
    let user = User::new();
    let running = user.start_holder("-k k --expires 20", "started; while ! [ -e go ]; do sleep 0.01; done");
    signal_child(&running, Signal::STOP);
    std::thread::sleep(Duration::from_millis(300));
    signal_child(&running, Signal::CONT);
    fs::write(user.file("go"), "").unwrap();
    assert_eq!(wait_for_exit(running).0, 0);
}

#[test]
fn a_store_outage_kills_the_command_before_the_lease_expires() {
    const EXPIRES: Duration = Duration::from_secs(5);
    let mut server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&server.url());
    // The shell records SIGTERM if it gets time for that, but does not exit.
    let stubborn = "trap 'sleep 0.1; echo told > told' TERM; started; while :; do sleep 0.01; done";
    let running = user.start_holder("-k k --expires 5 --kill-after 1.5", stubborn);
    let command = user.wait_for_number("pid");
    server.kill().unwrap();
    let killed = Instant::now();
    eventually("the command is killed", || {
        // The last renewal was sent before the server was killed.
        let has_expired = killed.elapsed() >= EXPIRES;
        let has_ended = !is_running(command);
        assert!(has_ended || !has_expired, "the command outlasts the lease");
        has_ended
    });
    assert!(user.file("told").exists(), "it has time to end");
    let (code, printed) = wait_for_exit(running);
    assert_eq!(code, 75, "{printed}");
    assert!(printed.contains("could not be renewed") && printed.contains("refused"), "{printed}");
}

/// Only SIGKILL stops it. It creates the file `told` at SIGTERM.
const STUBBORN: &str = "trap 'touch told' TERM; started; while :; do sleep 0.05; done";

/// Redis crashes and loses the lock. It returns after `outage`.
fn assert_killed_before_the_next_grant(outage: impl FnOnce(&User)) {
    let mut server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&format!("{}?lockattr_grace=6", with_grace(&server.url())));
    // The whole `--kill-after` would outlast the grace period.
    let running = user.start_holder("-k k --expires 30 --kill-after 10", STUBBORN);
    let command = user.wait_for_number("pid");
    server.kill().unwrap();
    outage(&user);
    server.restart().unwrap();

    let is_gone = format!("! grep -qs '^State:.[RSD]' /proc/{command}/status");
    let next = user.run_script("-k k -w 60", &is_gone).output().unwrap();
    assert!(next.status.success(), "the commands overlap: {}", output_text(&next));
    assert_eq!(wait_for_exit(running).0, 75);
}

#[test]
fn a_slow_command_is_killed_before_a_restarted_redis_grants_its_key() {
    assert_killed_before_the_next_grant(|_| {});
}

#[test]
fn a_command_that_is_already_stopping_is_killed_before_a_restarted_redis_grants_its_key() {
    assert_killed_before_the_next_grant(|user| eventually("SIGTERM arrives", || user.file("told").exists()));
}

#[test]
fn a_command_whose_lock_is_broken_gets_no_advice_on_kill_after() {
    let user = User::new();
    let running = user.start_holder("-k k --expires 9 --wait-for-children", STUBBORN);
    break_lock(&user, "");
    let (code, printed) = wait_for_exit(running);
    assert!(code == 75 && user.file("told").exists() && !printed.contains("--kill-after"), "{printed}");
}

#[cfg(feature = "zookeeper")]
#[test]
fn a_lease_that_the_store_shortens_is_not_lost() {
    // This caps leases at six seconds, whatever TTL is requested.
    let server = Server::start(ZooKeeper::standalone().setting("maxSessionTimeout=8000")).unwrap();
    let user = User::with_url(&server.url());
    let run = user.run_script("-k k --expires 2m --kill-after 5", "sleep 2.5").output().unwrap();
    assert_eq!((exit_code(run.status), &*output_text(&run)), (0, ""));
}

/// Another program briefly locks the SQLite file just as the command exits.
#[tokio::test]
async fn the_lock_is_released_although_the_store_is_briefly_busy() {
    let user = User::with_url("sqlite:locks.db?busy_timeout=1");
    let run = user.start_holder("-k k", "started; while [ ! -e go ]; do sleep 0.1; done");
    let mut other = SqliteConnection::connect(user.file("locks.db").to_str().unwrap()).await.unwrap();
    other.execute("begin immediate").await.unwrap();
    fs::write(user.file("go"), "").unwrap();
    tokio::time::sleep(Duration::from_millis(1500)).await;
    other.execute("rollback").await.unwrap();
    let (code, printed) = wait_for_exit(run);
    assert_eq!(code, 0, "{printed}");
    assert_eq!(user.state("k"), "free", "{printed}");
}

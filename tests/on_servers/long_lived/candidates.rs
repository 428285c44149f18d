//! Leader election among three processes of `examples/leader.rs` or `leader_flag.rs`, on Redis.

use std::fs::{self, File};
use std::process::Child;
use std::time::{Duration, Instant};

use lockattr::Locker;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use crate::programs::example;
use crate::servers::{Server, redis::Redis};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LeaderLogLine {
    at: u64,
    token: u64,
    pid: u32,
}

struct Election {
    server: Server,
    example: &'static str,
    expires: &'static str,
    log: NamedTempFile,
    candidates: Vec<Child>,
}

impl Election {
    fn start(example: &'static str, expires: &'static str) -> Self {
        let (server, log) = (Server::start(Redis::durable()).unwrap(), NamedTempFile::new().unwrap());
        let mut election = Self { server, example, expires, log, candidates: Vec::new() };
        (0..3).for_each(|_| election.add_candidate());
        election
    }

    fn add_candidate(&mut self) {
        let log = File::options().append(true).open(&self.log).unwrap();
        let child =
            example(self.example).args([&self.server.url(), self.expires]).stdout(log).spawn().unwrap();
        let ready =
            format!("{} {}", child.id(), if self.example == "leader" { "sees leader" } else { "campaigns" });
        self.candidates.push(child);
        self.wait_for(|log| log.find(&ready));
    }

    fn wait_for<T>(&self, find: impl Fn(&str) -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            let log = fs::read_to_string(&self.log).unwrap();
            if let Some(found) = find(&log).filter(|_| log.ends_with('\n')) {
                return found;
            }
            assert!(started.elapsed() < Duration::from_secs(30), "timed out:\n{log}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits for a leader with a larger token, and checks that no two leaders have overlapped.
    fn next_leader(&self, token: u64) -> LeaderLogLine {
        let tick = |line: &str| {
            let [pid, "leads", _, _, token, _, at] = line.split(' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            Some(LeaderLogLine { at: at.parse().ok()?, token: token.parse().ok()?, pid: pid.parse().ok()? })
        };
        let mut ticks = self.wait_for(|log| {
            let ticks: Vec<_> = log.lines().filter_map(tick).collect();
            (ticks.last()?.token > token).then_some(ticks)
        });
        ticks.sort();
        assert!(
            ticks.is_sorted_by(|a, b| a.token < b.token || (a.token, a.pid) == (b.token, b.pid)),
            "{ticks:?}"
        );
        ticks.pop().unwrap()
    }
}

impl Drop for Election {
    fn drop(&mut self) {
        for child in &mut self.candidates {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

fn signal(leader: LeaderLogLine, signal: Signal) {
    kill_process(Pid::from_raw(leader.pid.try_into().unwrap()).unwrap(), signal).unwrap();
}

#[test]
fn leaders_never_overlap_through_a_pause_an_outage_and_kills() {
    survives_faults(Election::start("leader", "1"));
}

#[test]
fn leader_flags_never_overlap_through_a_pause_an_outage_and_kills() {
    survives_faults(Election::start("leader_flag", "1"));
}

fn survives_faults(mut election: Election) {
    let paused = election.next_leader(0);
    signal(paused, Signal::STOP);
    let second = election.next_leader(paused.token);
    signal(paused, Signal::CONT);

    election.server.kill().unwrap();
    // The outage has to outlast the lease.
    std::thread::sleep(Duration::from_millis(1200));
    election.server.restart().unwrap();
    let mut leader = election.next_leader(second.token);

    // All three must still be campaigning.
    for _ in 0..2 {
        signal(leader, Signal::KILL);
        leader = election.next_leader(leader.token);
    }
}

#[test]
fn a_rolling_restart_does_not_wait_for_expiry() {
    let mut election = Election::start("leader", "3600");
    let mut leader = election.next_leader(0);
    for _ in 0..3 {
        signal(leader, Signal::INT);
        let child = election.candidates.iter_mut().find(|child| child.id() == leader.pid).unwrap();
        assert!(child.wait().unwrap().success());
        election.wait_for(|log| log.find(&format!("{} steps down", leader.pid)));
        leader = election.next_leader(leader.token);
        election.add_candidate();
    }
}

#[tokio::test]
async fn a_rejected_login_is_reported_by_lead_and_campaign() {
    let server = Server::start(Redis::durable()).unwrap();
    let send = |command: &[&str]| Redis::send(server.endpoint.address(), command).unwrap();
    send(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all"]);
    let locker = Locker::connect(&server.url().replace("://", "://app:secret@")).await.unwrap();
    send(&["ACL", "DELUSER", "app"]);
    let error = locker.lock("k").lead(async |_| ()).await.unwrap_err();
    assert!(matches!(error, lockattr::LockError::Store { .. }) && !error.is_retryable(), "{error}");
    let error = locker.lock("k").campaign().unwrap().changed().await.unwrap_err();
    assert!(matches!(error, lockattr::LockError::Store { .. }) && !error.is_retryable(), "{error}");
}

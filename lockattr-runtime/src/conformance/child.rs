//! Contenders that run as separate processes, and are killed.
//!
//! A child is this test program, with environment variables that make it contend. It logs when it considers the key
//! held: `got` after a grant and `renewed` after a renewal, with the lease's expiry, and `left` before a release. All
//! processes read the same clock, so these intervals can be compared.

use std::collections::HashMap;
use std::env;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::fixture::{Bench, POLL_INTERVAL, WAIT_TIMEOUT};
use crate::lease::{Acquired, Owner, Renewed};
use crate::store::{Store, StoreExt as _};
use crate::time::Moment;

const PREFIX_VAR: &str = "LOCKATTR_CONFORMANCE_PREFIX";
const LOG_PATH_VAR: &str = "LOCKATTR_CONFORMANCE_LOG";
const CHILDREN: usize = 4;
/// How many children are killed while they hold the key, and how many at an arbitrary moment.
const KILLS_WHILE_HOLDING: usize = 5;
const KILLS_AT_RANDOM: usize = 5;
/// After this many grants a child keeps the key and waits to be killed.
const GRANTS_PER_CHILD: usize = 6;

/// A clock that all processes share. On Windows, `Moment::now` has a different origin in each.
fn now() -> Moment {
    if cfg!(unix) {
        Moment::now()
    } else {
        Moment::default() + std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
    }
}

/// The prefix of the keys that this process contends for, if it is a child.
pub(super) fn prefix() -> Option<String> {
    env::var(PREFIX_VAR).ok()
}

/// Contends until it is killed.
pub(super) async fn contend<S: Store>(bench: &Bench<S>) {
    let path = env::var_os(LOG_PATH_VAR).expect("the child's log path is not set");
    let mut log = File::create(path).expect("failed to create the log");
    let mut write = |line: String| log.write_all(line.as_bytes()).expect("failed to create the log");
    let (store, deadline) = (&*bench.store, now() + WAIT_TIMEOUT * 4);
    let mut rounds = 0;
    while now() < deadline {
        let lease = bench.short_lease("contended");
        // Allow for drift between this clock and the store's.
        let validity = lease.ttl * 49 / 50;
        let mut end = now() + validity;
        let response = store.acquire_one(&lease).await;
        let received = now();
        // A grant that arrives after its lease may have expired is of no use.
        if let Ok(Acquired::Granted { token, .. }) = response
            && received < end
        {
            write(format!("got {token} {} {}\n", received.as_nanos(), end.as_nanos()));
            rounds += 1;
            if rounds == GRANTS_PER_CHILD {
                write("stuck\n".to_owned());
                // A lease that is renewed in time must last until its holder is killed.
                loop {
                    let sent = now();
                    match store.renew(&lease).await {
                        Ok(Renewed::Renewed { .. }) => {
                            end = sent + validity;
                            write(format!("renewed {}\n", end.as_nanos()));
                        }
                        Ok(Renewed::Lost) if now() < end => return write("lost\n".to_owned()),
                        Ok(Renewed::Lost) => return,
                        _ => {}
                    }
                    tokio::time::sleep(lease.ttl / 4).await;
                }
            }
            tokio::time::sleep(POLL_INTERVAL / 10).await;
            write(format!("left {token} {}\n", now().as_nanos()));
            store.release_one(&lease, None).await.ok();
        }
        let jitter = u32::from(Owner::random().as_uuid().as_bytes()[0] % 16);
        tokio::time::sleep(Duration::from_millis(1) * jitter).await;
    }
}

/// The command that runs this program again, with the same case and keys.
fn child_command(test: &str, prefix: &str) -> Command {
    let (_, test) = test.split_once("::").expect("the test path should start with the crate name");
    let mut command = Command::new(env::current_exe().expect("failed to locate the test executable"));
    command.args(["--exact", test, "--nocapture"]).env(PREFIX_VAR, prefix);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Another process that runs the case of `bench`. It is killed when this is dropped.
pub(super) struct ChildProcess(Child);

impl ChildProcess {
    pub(super) fn spawn<S>(bench: &Bench<S>) -> Self {
        Self(child_command(bench.test, &bench.prefix).spawn().expect("failed to spawn a child process"))
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// The contending child processes. They are killed when this is dropped.
struct Contenders {
    test: &'static str,
    prefix: String,
    directory: PathBuf,
    children: Vec<(Child, PathBuf)>,
    killed_at: HashMap<PathBuf, Moment>,
}

impl Drop for Contenders {
    fn drop(&mut self) {
        for (child, _) in &mut self.children {
            child.kill().ok();
            child.wait().ok();
        }
        fs::remove_dir_all(&self.directory).ok();
    }
}

impl Contenders {
    fn spawn(&mut self) {
        let log = self.directory.join(Owner::random().as_uuid().simple().to_string());
        File::create(&log).expect("failed to create the log");
        let child = child_command(self.test, &self.prefix)
            .env(LOG_PATH_VAR, &log)
            .spawn()
            .expect("failed to spawn a child process");
        self.children.push((child, log));
    }

    fn kill(&mut self, index: usize) {
        let (mut child, log) = self.children.swap_remove(index);
        // The child may consider the key held until this moment, but not after the kill.
        self.killed_at.insert(log, now());
        child.kill().expect("failed to kill a child process");
        child.wait().expect("failed to wait for a child process");
    }

    fn stuck_child(&self) -> Option<usize> {
        self.children.iter().position(|(_, log)| complete_lines(log).iter().any(|line| line == "stuck"))
    }
}

/// Reads complete lines only, since a kill may have interrupted the last one.
fn complete_lines(log: &Path) -> Vec<String> {
    let text = fs::read_to_string(log).expect("failed to read the log");
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    whole.lines().map(str::to_owned).collect()
}

/// An interval in which a child considered the key held.
#[derive(Debug)]
struct HoldInterval {
    from: u64,
    until: u64,
    token: u64,
}

fn hold_intervals(log: &Path, killed: Moment) -> Vec<HoldInterval> {
    let mut intervals: Vec<HoldInterval> = Vec::new();
    for line in complete_lines(log) {
        let words: Vec<_> = line.split(' ').collect();
        let number = |index: usize| words[index].parse::<u64>().expect("invalid number in the log");
        match words[0] {
            "got" => {
                let until = number(3).min(killed.as_nanos()).max(number(2));
                intervals.push(HoldInterval { from: number(2), until, token: number(1) });
            }
            "left" => {
                let last = intervals.last_mut().expect("a release was logged without a grant");
                last.until = last.until.min(number(2));
            }
            "renewed" => {
                let last = intervals.last_mut().expect("a renewal was logged without a grant");
                last.until = number(1).min(killed.as_nanos());
            }
            "stuck" => {}
            other => panic!("a child lost a lease that it renewed: {other}"),
        }
    }
    intervals
}

/// Starts the children, kills them, and checks their logs.
pub(super) async fn supervise<S: Store>(bench: &Bench<S>) {
    let directory = env::temp_dir().join(format!("lockattr-{}", Owner::random().as_uuid().simple()));
    fs::create_dir_all(&directory).expect("failed to create the log directory");
    let mut contenders = Contenders {
        test: bench.test,
        prefix: bench.prefix.clone(),
        directory,
        children: Vec::new(),
        killed_at: HashMap::new(),
    };
    (0..CHILDREN).for_each(|_| contenders.spawn());

    let (deadline, mut holding, mut at_random, mut ticks) = (now() + WAIT_TIMEOUT * 2, Vec::new(), 0, 0_u32);
    while holding.len() < KILLS_WHILE_HOLDING || at_random < KILLS_AT_RANDOM {
        assert!(
            now() < deadline,
            "timed out after killing {} holders and {at_random} other processes",
            holding.len()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
        ticks += 1;
        if let Some(index) = contenders.stuck_child() {
            contenders.kill(index);
            holding.push(now().as_nanos());
            contenders.spawn();
        } else if ticks.is_multiple_of(20) && at_random < KILLS_AT_RANDOM {
            contenders.kill(ticks as usize % CHILDREN);
            at_random += 1;
            contenders.spawn();
        }
    }
    // Another child must also take over from the last holder that was killed.
    let (last, mut taken_over) = (holding[KILLS_WHILE_HOLDING - 1], false);
    while !taken_over {
        assert!(now() < deadline + WAIT_TIMEOUT, "no child took over from the last one killed");
        tokio::time::sleep(POLL_INTERVAL).await;
        taken_over = contenders
            .children
            .iter()
            .any(|(_, log)| hold_intervals(log, Moment::NEVER).iter().any(|b| b.from > last));
    }
    while !contenders.children.is_empty() {
        contenders.kill(0);
    }

    let mut all: Vec<_> =
        contenders.killed_at.iter().flat_map(|(log, killed)| hold_intervals(log, *killed)).collect();
    all.sort_by_key(|interval| interval.from);
    for pair in all.windows(2) {
        assert!(pair[0].until <= pair[1].from, "two processes held the lock at once: {pair:?}");
        assert!(pair[0].token < pair[1].token, "tokens did not increase: {pair:?}");
    }
    for killed in holding {
        assert!(
            all.iter().any(|interval| interval.from > killed),
            "no child took over from the one killed at {killed}"
        );
    }
    assert!(all.len() >= KILLS_WHILE_HOLDING * GRANTS_PER_CHILD, "only {} grants", all.len());
}

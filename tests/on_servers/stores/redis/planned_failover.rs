//! Runs the script for a planned Sentinel failover, exactly as the Redis page prints it.

use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant};

use lockattr::{LockBuilder, Locker};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::servers::sentinel::SentinelGroup;

/// Outlasts the test, so that a lost release leaves its key locked.
const EXPIRES: Duration = Duration::from_secs(3600);
const HANG_TIMEOUT: Duration = Duration::from_secs(60);
const REDIS_PASSWORD: &str = "two words*";
const SENTINEL_PASSWORD: &str = "$other";

fn send(server: &Server, command: &[&str]) -> String {
    let reply = Redis::send(server.endpoint.address(), command).unwrap();
    assert!(!reply.starts_with('-'), "{command:?}: {reply}");
    reply
}

async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < HANG_TIMEOUT, "timed out waiting for {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Starts a group with Sentinel's default timeouts, which starts no failover by itself during the pause.
async fn start_group(replicas: usize) -> SentinelGroup {
    let group = SentinelGroup::start(replicas).unwrap();
    for sentinel in &group.sentinels {
        send(sentinel, &["SENTINEL", "SET", "locks", "down-after-milliseconds", "30000"]);
        send(sentinel, &["SENTINEL", "SET", "locks", "failover-timeout", "180000"]);
    }

    wait_until("replicas that Sentinel can promote", || {
        let known = send(&group.sentinels[0], &["SENTINEL", "REPLICAS", "locks"]);
        known.matches("master-link-status\r\n$2\r\nok").count() == replicas
    })
    .await;
    group
}

fn require_passwords(group: &SentinelGroup) {
    for server in &group.servers {
        send(server, &["CONFIG", "SET", "masterauth", REDIS_PASSWORD]);
        send(server, &["CONFIG", "SET", "requirepass", REDIS_PASSWORD]);
    }
    for sentinel in &group.sentinels {
        send(sentinel, &["SENTINEL", "SET", "locks", "auth-pass", REDIS_PASSWORD]);
        send(sentinel, &["SENTINEL", "CONFIG", "SET", "sentinel-pass", SENTINEL_PASSWORD]);
        send(sentinel, &["ACL", "SETUSER", "default", &format!(">{SENTINEL_PASSWORD}")]);
    }
}

async fn run_script(group: &SentinelGroup, variables: &[(&str, &str)]) -> Output {
    let page = include_str!("../../../../docs/reference/stores/redis-sentinel.md");
    let script = page.split("```").nth(1).unwrap().strip_prefix("sh\n").unwrap();

    let port = group.sentinels[0].endpoint.port.to_string();
    let mut shell = Command::new("sh");
    shell.args(["-c", script, "failover.sh", "127.0.0.1", &port, "locks"]);
    shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).envs(variables.iter().copied());
    tokio::task::spawn_blocking(move || shell.output().unwrap()).await.unwrap()
}

async fn connect(url: &str) -> Locker {
    let locker = Locker::connect_with_retry(url, HANG_TIMEOUT).await.unwrap();
    locker.default_expires(EXPIRES).default_wait(HANG_TIMEOUT)
}

/// Callers that compete for every kind of lock, and panic if a key has too many holders.
struct Load {
    callers: JoinSet<()>,
    calls: Vec<Arc<AtomicU32>>,
    is_stopping: Arc<AtomicBool>,
    /// What the keys protect, with room for one holder, for three readers, and for two permits.
    resources: [Arc<Semaphore>; 3],
}

impl Load {
    const KEYS: [&str; 4] = ["account", "other", "index", "api"];

    fn new() -> Self {
        Self {
            callers: JoinSet::new(),
            calls: Vec::new(),
            is_stopping: Arc::default(),
            resources: [1, 3, 2].map(|room| Arc::new(Semaphore::new(room))),
        }
    }

    fn add_locker(&mut self, locker: &Locker) {
        let [account, index, api] = self.resources.clone();
        self.add_caller(locker, &account, 1, |locker| locker.lock("account"));
        self.add_caller(locker, &account, 1, |locker| locker.lock_many(["account", "other"]));
        self.add_caller(locker, &index, 3, |locker| locker.lock("index"));
        self.add_caller(locker, &index, 1, |locker| locker.lock("index").read(true));
        self.add_caller(locker, &api, 1, |locker| locker.lock("api").permits(2));
    }

    fn add_caller(
        &mut self,
        locker: &Locker,
        resource: &Arc<Semaphore>,
        share: u32,
        request: fn(&Locker) -> LockBuilder,
    ) {
        let calls = Arc::new(AtomicU32::new(0));
        self.calls.push(Arc::clone(&calls));

        let locker = locker.clone();
        let resource = Arc::clone(resource);
        let is_stopping = Arc::clone(&self.is_stopping);
        self.callers.spawn(async move {
            while !is_stopping.load(SeqCst) {
                let guard = request(&locker).acquire().await.unwrap();
                let access = resource.try_acquire_many(share).expect("too many holders");
                sleep(Duration::from_millis(10)).await;
                drop(access);
                drop(guard);

                calls.fetch_add(1, SeqCst);
                sleep(Duration::from_millis(40)).await;
            }
        });
    }

    /// Waits until every caller has completed some more calls.
    async fn wait_for_progress(&mut self) {
        for calls in &self.calls {
            calls.store(0, SeqCst);
        }
        wait_until("every caller's turn", || {
            if let Some(result) = self.callers.try_join_next() {
                result.unwrap();
            }
            self.calls.iter().all(|calls| calls.load(SeqCst) >= 3)
        })
        .await;
    }

    async fn stop(self) {
        self.is_stopping.store(true, SeqCst);
        self.callers.join_all().await;
    }
}

async fn fail_over_under_load(group: &SentinelGroup, url: &str, variables: &[(&str, &str)]) {
    let idle = connect(url).await;
    let held = idle.lock("held").acquire().await.unwrap();
    let released = idle.lock("released").acquire().await.unwrap();
    let mut load = Load::new();
    for _ in 0..2 {
        load.add_locker(&connect(url).await);
    }
    load.wait_for_progress().await;

    let output = run_script(group, variables).await;
    assert!(output.status.success(), "{output:?}");

    // A former primary that still accepted writes would keep these two to itself.
    drop(released);
    let late = idle.lock("late").acquire().await.unwrap();

    let fresh = connect(url).await;
    load.add_locker(&fresh);
    load.wait_for_progress().await;
    load.stop().await;

    for guard in [held, late] {
        let second = fresh.lock(guard.key()).wait(Duration::ZERO).acquire_if_free().await.unwrap();
        assert!(second.is_none(), "`{}` has two holders", guard.key());
        guard.release().await.unwrap();
    }
    for key in Load::KEYS.into_iter().chain(["released"]) {
        fresh.lock(key).acquire().await.expect("no key stays locked").release().await.unwrap();
    }
}

#[tokio::test]
async fn the_script_keeps_grants_and_releases_by_default() {
    let group = start_group(2).await;
    let former = group.primary().unwrap();

    fail_over_under_load(&group, &group.url(), &[]).await;

    assert!(send(&group.servers[former], &["INFO", "replication"]).contains("role:slave"));
}

#[tokio::test]
async fn the_script_works_with_replicas_and_passwords() {
    let group = start_group(2).await;
    require_passwords(&group);
    let url = group.url().replacen("//", "//:two%20words%2A@", 1) + "&replicas=2&sentinel_password=%24other";

    let variables = [("REDIS_PASSWORD", REDIS_PASSWORD), ("SENTINEL_PASSWORD", SENTINEL_PASSWORD)];
    fail_over_under_load(&group, &url, &variables).await;
}

async fn assert_script_cancels(group: &SentinelGroup, reason: &str) {
    let primary = &group.servers[group.primary().unwrap()];

    let output = run_script(group, &[]).await;

    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason),
        "{output:?}"
    );
    assert_eq!(send(primary, &["SET", "unpaused", "1"]), "+OK\r\n");
}

#[tokio::test]
async fn the_script_unpauses_if_sentinel_rejects_the_failover() {
    assert_script_cancels(&start_group(0).await, "NOGOODSLAVE").await;
}

#[tokio::test]
async fn the_script_unpauses_if_a_replica_is_behind() {
    let group = start_group(2).await;
    let primary = group.primary().unwrap();
    group.servers[(primary + 1) % 3].pause().unwrap();
    send(&group.servers[primary], &["SET", "missed", "1"]);

    assert_script_cancels(&group, "behind").await;
}

//! Keeps a blocked executor thread from waiting for its own async tasks.
//!
//! A blocking request may wait for an async task that can only run on the thread that the request has blocked. If that
//! task is queued for the key, the request bypasses it (see `QueueClass::is_blocking`). If the task's acquisition is in
//! flight, the request withdraws it, and if its release is in flight, the request repeats it. If the task holds the
//! key, an unlimited wait fails, and a finite one times out as usual.

use std::collections::{HashMap, HashSet};
use std::thread::ThreadId;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::error::{LockError, setup_error};
use crate::held::validity::Status;
use crate::lock::builder::LockBuilder;
use crate::lock::engine::release::{PendingRelease, release_in_background};
use crate::lock::scope;
use crate::options::Wait;
use crate::rt::executor;
use crate::rt::fork::ProcessLocal;
use crate::rt::sync::Mutex;

/// How long a blocking request waits before deadlock detection starts. Detection scans all leases, so short waits skip
/// it.
const DETECTION_DELAY: Duration = Duration::from_millis(100);
/// A task that is not polled within this time of being woken counts as stalled.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

/// The wait-for graph. For each thread that is blocked with `Wait::Forever`, it lists the threads of the stalled tasks
/// that hold the requested keys.
static WAIT_FOR_GRAPH: ProcessLocal<Mutex<HashMap<ThreadId, Vec<ThreadId>>>> = ProcessLocal::new();

/// Runs on the keeper alongside the blocking `request`, and completes with an error only if the request has deadlocked.
/// `runtime` is the Tokio runtime of the blocked thread, if it has one.
pub(super) async fn watch_for_deadlock(request: LockBuilder, runtime: Option<Handle>) -> LockError {
    let locker = request.locker();
    let wait = request.get_options().wait;
    let inner = &locker.inner;
    let env = &locker.inner.env;
    if wait == Wait::AtMost(Duration::ZERO) {
        return std::future::pending().await;
    }

    env.sleep_until(env.now() + DETECTION_DELAY).await;
    let mut keys: Vec<_> = request.keys().map(|key| locker.store_key(key)).collect();
    // A reentrant request does not wait for the keys of its enclosing bodies.
    keys.retain(|key| scope::find_enclosing_hold(inner.store_id(), key).is_none());

    let blocked = executor::blocked_thread();
    let endless = blocked.filter(|_| wait == Wait::Forever).map(WaitForGraphEntry);
    let mut probe: Option<JoinHandle<()>> = None;
    loop {
        // Spawn an empty task, to see whether the caller's runtime still runs tasks. Spawning also wakes an idle
        // worker, which takes over I/O and timers if the blocked thread was driving them.
        if probe.as_ref().is_none_or(JoinHandle::is_finished) {
            probe = runtime.as_ref().map(|runtime| runtime.spawn(async {}));
        }

        if let Some(thread) = blocked {
            for (leases, locked) in inner.leases.withdraw_pending_requests(thread, &keys) {
                release_in_background(inner, PendingRelease::for_stray_grant(leases, locked, env.now()));
            }
            for hold in inner.leases.adopt_stalled_releases(thread, &keys) {
                release_in_background(inner, PendingRelease::for_ended_hold(&hold));
            }
        }

        let woken = env.now();
        let Some(endless) = &endless else {
            env.sleep_until(woken + STALL_THRESHOLD).await;
            continue;
        };

        let mut holders = inner.leases.holds_on_keys(&keys);
        for hold in &holders {
            hold.guards.wake_bodies();
        }
        env.sleep_until(woken + STALL_THRESHOLD).await;

        // A holder is stalled if its body was not polled after being woken. A plain guard has no body to wake, so it
        // counts as stalled if the empty probe task has not run either.
        let is_runtime_stalled = probe.as_ref().is_some_and(|probe| !probe.is_finished());
        holders.retain(|hold| {
            hold.status_seen_by_body() == Status::Held
                && hold.guards.last_polled().map_or(is_runtime_stalled, |polled| polled < woken)
        });

        if endless.record_waits_and_detect_cycle(
            holders.iter().map(|hold| hold.guards.last_polling_thread()).collect(),
        ) {
            let name = request.first_key_name();
            let place = holders[0].call.site;
            return setup_error(format!(
                "blocking on {name} would deadlock: the async task that acquired it at {place} cannot run while \
                 this thread is blocked; make this call in `spawn_blocking`, use an `async fn`, or set a finite `wait`"
            ));
        }
    }
}

/// A thread's entry in [`WAIT_FOR_GRAPH`], which is removed on drop.
struct WaitForGraphEntry(ThreadId);

impl WaitForGraphEntry {
    /// Records that this thread waits for `threads`, and returns whether it thereby waits for itself.
    fn record_waits_and_detect_cycle(&self, mut threads: Vec<ThreadId>) -> bool {
        let mut graph = WAIT_FOR_GRAPH.get().lock();
        let mut seen = HashSet::new();
        graph.insert(self.0, threads.clone());
        while let Some(thread) = threads.pop() {
            if seen.insert(thread) {
                threads.extend(graph.get(&thread).into_iter().flatten());
            }
        }
        seen.contains(&self.0)
    }
}

impl Drop for WaitForGraphEntry {
    fn drop(&mut self) {
        WAIT_FOR_GRAPH.get().lock().remove(&self.0);
    }
}

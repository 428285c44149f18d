//! Load for failover tests: four lockers compete for one key, and check that they never overlap and that tokens increase.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lockattr::Locker;
use tokio::task::JoinSet;

use super::common::TTL;

#[derive(Default)]
struct CriticalSection {
    is_occupied: AtomicBool,
    last_token: AtomicU64,
    completed: AtomicUsize,
    is_closed: AtomicBool,
}

pub(super) struct Contenders {
    section: Arc<CriticalSection>,
    tasks: JoinSet<()>,
}

impl Contenders {
    pub(super) async fn start(url: &str, expires: Duration) -> Self {
        let (section, mut tasks) = (Arc::<CriticalSection>::default(), JoinSet::new());
        let started = Instant::now();
        while tasks.len() < 4 {
            match Locker::connect(url).await {
                Ok(locker) => drop(tasks.spawn(contend(locker, expires, Arc::clone(&section)))),
                // The members may have no leader yet.
                Err(error) => assert!(started.elapsed() < TTL, "{error}"),
            }
        }
        Self { section, tasks }
    }

    /// Waits for 20 more critical sections.
    pub(super) async fn wait_for_progress(&self, when: &str) {
        let completed = || self.section.completed.load(Ordering::SeqCst);
        let (before, started) = (completed(), Instant::now());
        while completed() < before + 20 {
            assert!(started.elapsed() < TTL, "nobody gets the key {when}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Panics if a contender has seen a violation.
    pub(super) async fn stop(self) {
        self.section.is_closed.store(true, Ordering::SeqCst);
        self.tasks.join_all().await;
    }
}

async fn contend(locker: Locker, expires: Duration, section: Arc<CriticalSection>) {
    while !section.is_closed.load(Ordering::SeqCst) {
        // Requests fail with a store error during an election.
        let Ok(guard) = locker.lock("job").expires(expires).wait(TTL).acquire().await else { continue };
        assert!(!section.is_occupied.swap(true, Ordering::SeqCst), "two hold it");
        let token = guard.token().get();
        assert!(section.last_token.swap(token, Ordering::SeqCst) < token, "the token did not increase");
        tokio::time::sleep(Duration::from_millis(5)).await;
        let was_held = guard.is_held();
        section.is_occupied.store(false, Ordering::SeqCst);
        section.completed.fetch_add(usize::from(was_held), Ordering::SeqCst);
        guard.release().await.ok();
    }
}

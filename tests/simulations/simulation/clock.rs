//! The store's clock: exact, unless a run steps it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lockattr::store::MemoryStore;
use lockattr::store::custom::Moment;
use tokio::time::Instant;

/// Where the clock starts: far enough from zero for any number of steps back.
const START: Duration = Duration::from_secs(1_000_000);
const WALL_CLOCK_START: Duration = Duration::from_secs(1_700_000_000);

#[derive(Clone, Debug)]
pub(super) struct StoreClock {
    start: Instant,
    steps: Arc<Mutex<Steps>>,
}

#[derive(Debug, Default)]
struct Steps {
    backward: Duration,
    forward: Duration,
}

impl StoreClock {
    pub(super) fn new() -> Self {
        Self { start: Instant::now(), steps: Arc::default() }
    }

    /// A store on this clock.
    pub(super) fn new_store(&self) -> MemoryStore {
        let clock = self.clone();
        MemoryStore::with_clock(move || {
            let forward_only = clock.oracle_time();
            let now = (START + forward_only).saturating_sub(clock.steps().backward);
            (Moment::default() + now, WALL_CLOCK_START + now)
        })
    }

    /// The time that really passed.
    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// The store's time without its backward steps. Those only make leases longer, so by this clock no lease may end
    /// early.
    pub(super) fn oracle_time(&self) -> Duration {
        self.elapsed() + self.steps().forward
    }

    /// The number of the current `once_per` window. `None` once the clock was set back, which may repeat windows.
    pub(super) fn window(&self, length: Duration) -> Option<u128> {
        self.window_at(self.oracle_time(), length)
    }

    /// Like [`Self::window`], at another oracle time.
    pub(super) fn window_at(&self, time: Duration, length: Duration) -> Option<u128> {
        let wall = WALL_CLOCK_START + START + time;
        (!self.was_set_back()).then(|| wall.as_nanos() / length.as_nanos())
    }

    pub(super) fn was_set_back(&self) -> bool {
        !self.steps().backward.is_zero()
    }

    pub(super) fn step_back(&self, by: Duration) {
        self.steps().backward += by;
    }

    pub(super) fn step_forward(&self, by: Duration) {
        self.steps().forward += by;
    }

    fn steps(&self) -> MutexGuard<'_, Steps> {
        self.steps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

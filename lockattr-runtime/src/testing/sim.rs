//! A simulated machine, with its own clock on top of the caller's paused runtime and seeded random numbers. All of its
//! tasks can be paused, like a stopped process.
//!
//! Invariant: with the same seed and the same program, everything happens in the same order.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use crate::lease::Owner;
use crate::lock::Locker;
use crate::rt::env::Environment;
use crate::rt::future::BoxFuture;
use crate::rt::random;
use crate::rt::sync::Mutex;
use crate::store::backend::quorum::Quorum;
use crate::store::contract::Store;
use crate::store::contract::erased::erase;
use crate::store::{CellStore, Cells};
use crate::time::Moment;

/// A simulated machine with its own clock, for deterministic tests. Clones refer to the same machine.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// # use std::time::Duration;
/// use lockattr::{Locker, SimMachine, store::MemoryStore};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() {
/// let machine = SimMachine::new(7);
/// let locker = Locker::simulated(MemoryStore::new(), &machine);
/// let guard = locker.lock("k").acquire().await.unwrap();
/// machine.jump(Duration::from_secs(120)); // as after a suspend
/// assert!(!guard.is_held());
/// # }
/// ```
#[derive(Clone)]
pub struct SimMachine(Arc<SimMachineInner>);

struct SimMachineInner {
    state: Mutex<State>,
    jumped: Notify,
    /// The wall clock when this machine's clock was at `START`, since the Unix epoch.
    date: Duration,
}

const START: Moment = Moment::from_nanos(3_600_000_000_000);

struct State {
    /// The runtime's time and this machine's time at the last jump or change of drift. The current time is computed
    /// from them.
    anchor: (Instant, Moment),
    /// How much faster this clock runs than the runtime's, in parts per million.
    drift_ppm: i64,
    paused: bool,
    paused_tasks: Vec<Waker>,
    rng: u64,
}

impl SimMachine {
    /// Creates a machine whose random number generator uses `seed`. Its clock starts at one hour.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        // The runtime's clock may have run ahead, and a machine that joins later must agree with the others.
        let ahead = Instant::now().into_std().saturating_duration_since(std::time::Instant::now());
        Self::at_date(seed, UNIX_EPOCH.elapsed().unwrap_or_default() + ahead)
    }

    pub(crate) fn at_date(seed: u64, date: Duration) -> Self {
        Self(Arc::new(SimMachineInner {
            date,
            state: Mutex::new(State {
                anchor: (Instant::now(), START),
                drift_ppm: 0,
                paused: false,
                paused_tasks: Vec::new(),
                rng: seed ^ random::SPLITMIX_INCREMENT,
            }),
            jumped: Notify::new(),
        }))
    }

    /// Returns the current time on this machine's clock.
    #[must_use]
    pub fn now(&self) -> Moment {
        self.state().now()
    }

    /// Returns this machine's date, as the time since the Unix epoch. It starts at the current date, and advances with
    /// [`now`](Self::now). The schedules of a [simulated](Locker::simulated) locker follow it.
    #[must_use]
    pub fn wall(&self) -> Duration {
        self.0.date + self.now().since(START)
    }

    /// Advances the clock instantly, as after a suspend.
    pub fn jump(&self, by: Duration) {
        {
            let mut state = self.state();
            let now = state.now();
            state.anchor = (Instant::now(), now + by);
        }
        self.0.jumped.notify_waiters();
    }

    /// Sets the clock drift in parts per million. A negative value slows the clock down.
    pub fn drift(&self, ppm: i64) {
        let mut state = self.state();
        state.anchor = (Instant::now(), state.now());
        state.drift_ppm = ppm;
    }

    /// Pauses all tasks on this machine until [`resume`](Self::resume). The clock keeps running.
    pub fn pause(&self) {
        self.state().paused = true;
    }

    /// Resumes all tasks on this machine.
    pub fn resume(&self) {
        let stopped = {
            let mut state = self.state();
            state.paused = false;
            std::mem::take(&mut state.paused_tasks)
        };
        stopped.into_iter().for_each(Waker::wake);
    }

    /// Runs `work` on this machine. It is not polled while the machine is paused.
    pub fn run<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        PausableFuture { machine: self.clone(), work: Box::pin(work) }
    }

    /// Returns the machine's next random number (splitmix64).
    #[must_use]
    pub fn chance(&self) -> u64 {
        random::next(&mut self.state().rng)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

impl State {
    fn now(&self) -> Moment {
        let elapsed = u64::try_from(self.anchor.0.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let extra = i128::from(elapsed) * i128::from(self.drift_ppm) / 1_000_000;
        let local = u64::try_from(i128::from(elapsed) + extra).unwrap_or_default();
        self.anchor.1 + Duration::from_nanos(local)
    }
}

impl fmt::Debug for SimMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimMachine").field("now", &self.now()).finish()
    }
}

struct PausableFuture<F> {
    machine: SimMachine,
    work: Pin<Box<F>>,
}

impl<F: Future> Future for PausableFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        ready!(self.machine.poll_running(cx));
        self.work.as_mut().poll(cx)
    }
}

impl Environment for SimMachine {
    fn now(&self) -> Moment {
        Self::now(self)
    }

    #[cfg(feature = "cron")]
    fn wall(&self) -> std::time::SystemTime {
        UNIX_EPOCH + Self::wall(self)
    }

    fn start_executor(&self) -> io::Result<()> {
        Ok(())
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        // A simulation whose runtime has ended has nothing left to run.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(self.run(work));
        }
    }

    fn sleep_until(&self, at: Moment) -> BoxFuture<'static, ()> {
        let machine = self.clone();
        Box::pin(async move {
            loop {
                let jumped = machine.0.jumped.notified();
                let remaining = machine.now().until(at);
                if remaining.is_zero() {
                    return;
                }
                // Tokio's timers have a resolution of one millisecond. If this machine's clock is slow and has not
                // reached `at` afterwards, the loop sleeps again.
                let sleep = tokio::time::sleep(remaining.max(Duration::from_millis(1)));
                crate::rt::future::wait_for_either(pin!(jumped), pin!(sleep)).await;
            }
        })
    }

    fn random(&self) -> u64 {
        self.chance()
    }

    fn generate_owner(&self) -> Owner {
        let bytes = Uuid::from_u64_pair(self.chance(), self.chance()).into_bytes();
        Owner::from_uuid(uuid::Builder::from_random_bytes(bytes).into_uuid())
    }

    fn is_forked(&self) -> bool {
        false
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn poll_running(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state();
        if state.paused {
            state.paused_tasks.push(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn check_blocking_allowed(&self) -> Result<(), &'static str> {
        Err("a simulated locker cannot block; use its async methods")
    }
}

impl Locker {
    /// Creates a locker on a simulated machine. It runs entirely on the caller's runtime, which may be
    /// paused (`tokio::time::pause`), and uses that machine's clock. No thread is started.
    ///
    /// Enable Tokio's `test-util` feature. Blocking calls cannot use such a locker.
    ///
    /// Waits follow the paused clock, but the store decides when a lease or a minimum hold expires. For those to expire
    /// too, give the store that clock with [`MemoryStore::with_clock`](crate::store::MemoryStore::with_clock):
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use std::time::Duration;
    /// # use lockattr::{LockError, Locker, SimMachine, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), LockError> {
    /// let server = SimMachine::new(0);
    /// let store = MemoryStore::with_clock(move || (server.now(), server.wall()));
    /// let machine = SimMachine::new(1);
    /// let locker = Locker::simulated(store, &machine);
    ///
    /// // The wait times out instantly.
    /// let guard = locker.lock("account:7").await?;
    /// let second = locker.lock("account:7").wait(Duration::from_secs(30)).await;
    /// assert!(second.is_err_and(|error| error.is_busy()));
    ///
    /// // Suspend the machine for longer than the lease.
    /// machine.jump(Duration::from_secs(120));
    /// assert!(guard.check().is_err_and(|error| error.is_lost()));
    /// # Ok(()) }
    /// ```
    // Repeats the module's `cfg`, because the `lockattr` docs only show an item's own.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn simulated(store: impl Store, machine: &SimMachine) -> Self {
        let locker = Self::from_parts(erase(store), Arc::new(machine.clone()));
        locker.inner.finish_opening(&*locker.inner.store, Duration::ZERO, false);
        locker
    }
}

impl<C: Cells> CellStore<C> {
    /// Creates a store on a simulated machine, whose clock times its leases, and whose pauses stop its operations.
    // Repeats the module's `cfg`, because the `lockattr` docs only show an item's own.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn simulated(cells: C, machine: &SimMachine) -> Self {
        Self::with_env(cells, None, Arc::new(machine.clone()))
    }
}

impl Quorum {
    /// Moves the quorum to a simulated machine, so that its timeouts use the caller's runtime and that machine's
    /// clock.
    // Repeats the module's `cfg`, because the `lockattr` docs only show an item's own.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn simulated(self, machine: &SimMachine) -> Self {
        self.with_env(Arc::new(machine.clone()))
    }
}

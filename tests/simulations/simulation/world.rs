//! All components of a run, and the checks that run whenever a holder uses its lock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lockattr::{Held, LockError, Locker, LossCause, SimMachine, Wait};

use super::actor::CallOutcome;
use super::call_spec::CallStyle;
use super::call_state::{CallState, HolderView};
use super::clock::StoreClock;
use super::history::{History, Situation, Violation};
use super::jobs::check_skipped_call;
use super::network::Network;
use super::one_by_one::OneByOneStore;
use super::oracle::Oracle;
use super::scenario::{InjectedBug, Scenario, Sharing};
use crate::rng::Rng;

pub(super) struct World {
    pub(super) scenario: Scenario,
    pub(super) clock: StoreClock,
    pub(super) history: Arc<History>,
    pub(super) oracle: Arc<Oracle>,
    hosts: Mutex<Vec<Host>>,
    registers: Mutex<Registers>,
}

/// One machine and the process on it.
pub(super) struct Host {
    pub(super) machine: SimMachine,
    pub(super) network: Network,
    pub(super) locker: Locker,
    /// How often the process was shut down and started again.
    pub(super) generation: u64,
    /// Whether the process is shutting down, or will as soon as its machine resumes.
    pub(super) closing: bool,
    /// Whether its locker rejects new calls.
    pub(super) closed: bool,
    pub(super) crashed: bool,
}

/// The data that the locks protect: the last token written for each key, and how often an older one followed it.
#[derive(Default)]
struct Registers {
    last_token: BTreeMap<String, u64>,
    last_unchecked: BTreeMap<String, u64>,
    stale_writes: u64,
}

impl World {
    pub(super) fn new(scenario: &Scenario, rng: &mut Rng, is_traced: bool) -> Arc<Self> {
        let clock = StoreClock::new();
        let history = History::new(clock.clone(), scenario.clone(), is_traced);
        let oracle = Arc::new(Oracle::new(clock.clone(), Arc::clone(&history), scenario.bug));

        let hosts = (0..scenario.machines)
            .map(|_| {
                let machine = SimMachine::new(rng.next_u64());
                let network =
                    Network::new(Arc::clone(&oracle), Arc::clone(&history), scenario.clone(), rng.split());
                let locker = new_locker(scenario, &network, &machine);
                machine.drift(random_drift_ppm(scenario, rng));
                Host {
                    machine,
                    network,
                    locker,
                    generation: 0,
                    closing: false,
                    closed: false,
                    crashed: false,
                }
            })
            .collect();

        Arc::new(Self {
            scenario: scenario.clone(),
            clock,
            history,
            oracle,
            hosts: Mutex::new(hosts),
            registers: Mutex::default(),
        })
    }

    /// Runs `f` on the host with index `machine`.
    pub(super) fn with_host<T>(&self, machine: usize, f: impl FnOnce(&mut Host) -> T) -> T {
        f(&mut self.hosts()[machine])
    }

    pub(super) fn hosts(&self) -> MutexGuard<'_, Vec<Host>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn generation(&self, machine: usize) -> u64 {
        self.with_host(machine, |host| host.generation)
    }

    pub(super) fn locker_of(&self, op: u64) -> Locker {
        let machine = self.history.with_call(op, |op| op.machine).unwrap_or_default();
        self.with_host(machine, |host| host.locker.clone())
    }

    /// Starts the process of a machine again, after its locker was shut down.
    pub(super) fn restart(&self, machine: usize) {
        self.with_host(machine, |host| {
            host.locker = new_locker(&self.scenario, &host.network, &host.machine);
            host.generation += 1;
            (host.closing, host.closed) = (false, false);
        });
    }

    /// Records that `op` has acquired its lock, and checks that this is allowed.
    pub(super) fn on_acquired(&self, op: u64, held: &Held) {
        let tokens: Vec<_> =
            held.keys().filter_map(|key| Some((key.to_owned(), held.token_of(key)?.get()))).collect();
        for (key, token) in &tokens {
            self.oracle.detect_handoff(key, *token, op);
        }
        self.history.trace(|| format!("op {op} has {tokens:?}"));
        self.history.record_acquired(op, HolderView { tokens, held: held.clone(), ended: false });
        let machine = self.history.with_call(op, |op| op.machine).unwrap_or_default();
        if self.with_host(machine, |host| host.closed) {
            self.history.record_violation(Violation::AcquiredAfterShutdown, || {
                format!("{op} got its lock from a locker that ends")
            });
        }
        self.check_held(op);
    }

    /// The body of `op` is about to be polled.
    pub(super) fn on_body_poll(&self, op: u64, stops_on_loss: bool) {
        let held = self.check_held(op);
        if stops_on_loss && !held {
            self.history
                .record_violation(Violation::PolledAfterLoss, || format!("the body of {op} is polled"));
        }
    }

    /// A dropped guard, a cancelled call and a panic return no error, so only the handle shows that their lock was lost.
    pub(super) fn on_body_dropped(&self, op: u64) {
        let checked = self.history.with_call(op, |op| {
            op.body_alive = false;
            op.view.as_ref().map(|view| view.held.check())
        });
        if let Some(Some(Err(LockError::Lost { cause, .. }))) = checked
            && cause != LossCause::GivenBack
        {
            self.record_loss(op, cause);
        }
    }

    /// A body that was to finish has been dropped, at its end or before.
    pub(super) fn on_finishing_body_dropped(&self, op: u64) {
        if self.history.with_call(op, |op| op.is_unfinished(CallStyle::Finish) && !op.lost) == Some(true) {
            self.history.record_violation(Violation::BodyCutShort, || format!("the body of {op}"));
        }
    }

    /// Records the loss of a lock, which some event must explain.
    fn record_loss(&self, op: u64, cause: LossCause) {
        let is_explained = self.history.with_call(op, |op| {
            op.lost = true;
            is_loss_explained(op, cause, &self.scenario, self.clock.elapsed())
        });
        if is_explained == Some(false) {
            self.history.record_violation(Violation::FalseLoss, || format!("{op} lost its lock: {cause:?}"));
        }
    }

    /// Whether the guard of `op` reports the lock as held. If so, no conflicting guard may, and the store must agree.
    fn check_held(&self, op: u64) -> bool {
        let Some(Some(view)) = self.history.with_call(op, |op| op.view.clone()) else { return false };
        let held = view.held.is_held();
        if !held {
            self.history.with_call(op, |op| op.view.as_mut().map(|view| view.ended = true));
            return false;
        }

        if view.ended {
            self.history.record_violation(Violation::HeldAfterEnd, || {
                format!("{op} says it is held after it was lost")
            });
        }

        if self.may_be_unaware_of_forced_release(op) {
            return true;
        }

        for (key, token) in &view.tokens {
            if let Err(reason) = self.oracle.check_live(key, *token) {
                self.history.record_violation(Violation::HeldWithoutLease, || {
                    format!("{op} says it is held, but {reason}")
                });
            }
        }

        let mut holders: Vec<_> = self.history.conflicting_guards(op);
        holders.retain(|(_, theirs)| theirs.is_held());
        let allowed_others = match self.history.with_call(op, |op| op.spec.sharing) {
            Some(Sharing::Permits(max)) => usize::try_from(max).unwrap_or(usize::MAX) - 1,
            _ => 0,
        };
        if holders.len() > allowed_others {
            self.history.record_violation(Violation::TwoHolders, || {
                let others: Vec<_> = holders.iter().map(|(other, _)| other).collect();
                format!("{op} and {others:?} say they hold it")
            });
        }
        true
    }

    fn may_be_unaware_of_forced_release(&self, op: u64) -> bool {
        let now = self.clock.elapsed();
        self.history.with_call(op, |op| op.may_be_unaware_of_forced_release(now)) == Some(true)
    }

    /// A write made at an instant at which the guard reported the lock as held.
    pub(super) fn write(&self, op: u64, key: &str, token: u64) {
        let last = self.registers().last_token.insert(key.to_owned(), token);
        let forced = self.may_be_unaware_of_forced_release(op);
        if last.is_some_and(|last| last > token) && !forced {
            self.history
                .record_violation(Violation::StaleWrite, || format!("{op} wrote {token} after {last:?}"));
        }
        self.write_unchecked(key, token);
    }

    /// A write that arrives now, no matter when it was sent, at a register that does not check tokens.
    pub(super) fn write_unchecked(&self, key: &str, token: u64) {
        let registers = &mut *self.registers();
        let last = registers.last_unchecked.insert(key.to_owned(), token);
        if last.is_some_and(|last| last > token) {
            registers.stale_writes += 1;
        }
    }

    pub(super) fn stale_writes(&self) -> u64 {
        self.registers().stale_writes
    }

    fn registers(&self) -> MutexGuard<'_, Registers> {
        self.registers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `op` has ended. An error must be of an expected kind, and some event must explain it.
    pub(super) fn on_call_ended(&self, op: u64, generation: u64, outcome: &CallOutcome) {
        self.history.trace(|| format!("op {op} ends: {outcome:?}"));
        self.check_held(op);

        let now = self.clock.elapsed();
        let still_held = self.history.with_call(op, |op| {
            op.wait_ended_at.get_or_insert(now);
            op.view.as_ref().is_some_and(|view| view.held.is_held())
        });

        let is_dropped_midway = |style| {
            outcome.is_none() && self.history.with_call(op, |op| op.is_unfinished(style)) == Some(true)
        };
        if is_dropped_midway(CallStyle::Expire) {
            self.history.record_situation(Situation::LeftToExpire);
        }
        if is_dropped_midway(CallStyle::Finish) {
            self.history.record_situation(Situation::FinishedAfterCancel);
        } else if still_held == Some(true) {
            self.history.record_violation(Violation::HeldAfterEnd, || {
                format!("{op} released its lock, but its handle says held")
            });
        }

        let Some(Err(error)) = outcome else { return };
        let scenario = &self.scenario;
        let explained = match error {
            LockError::Busy { locked, holder, .. } => {
                self.check_busy(op, locked.key(), holder.is_some());
                if scenario.job_pauses {
                    check_skipped_call(self, op, locked.key(), error);
                }
                self.history.with_call(op, |op| op.spec.wait != Wait::Forever)
            }
            LockError::Store { .. } => Some(!scenario.is_fault_free()),
            LockError::ShuttingDown { .. } => self.history.with_call(op, |op| {
                let host = |host: &mut Host| host.closing || host.generation != generation;
                self.with_host(op.machine, host)
            }),
            LockError::Lost { cause, .. } => {
                self.record_loss(op, *cause);
                Some(true)
            }
            _ => Some(false),
        };

        if explained != Some(true) {
            self.history.record_violation(Violation::UnexpectedOutcome, || format!("{op}: {error}"));
        }
    }

    /// A call may only fail as busy if another call held the key at some time while it waited.
    fn check_busy(&self, op: u64, key: &str, has_holder: bool) {
        // Waiters behind the front of a local queue only know its last response, which is at most one poll interval
        // old.
        let poll_interval = Duration::from_millis(1_100) + self.scenario.max_delay * 4;
        let since =
            self.history.with_call(op, |op| op.started_at.saturating_sub(poll_interval)).unwrap_or_default();
        // A call may use several owners in succession. A late request of an earlier one may block the next.
        let is_checkable =
            has_holder && !self.scenario.has_late_requests() && !self.scenario.store_clock_steps_back;
        if is_checkable && !self.oracle.was_held_by_another(key, op, since) {
            self.history
                .record_violation(Violation::FalseBusy, || format!("{op} was told that {key} is taken"));
        }
    }
}

fn new_locker(scenario: &Scenario, network: &Network, machine: &SimMachine) -> Locker {
    let locker = if scenario.atomic_many {
        Locker::simulated(network.clone(), machine)
    } else {
        Locker::simulated(OneByOneStore(network.clone()), machine)
    };
    locker.lock_delay(scenario.lock_delay)
}

pub(super) fn random_drift_ppm(scenario: &Scenario, rng: &mut Rng) -> i64 {
    if scenario.bug == Some(InjectedBug::SlowClientClocks) {
        return -330_000;
    }
    let max = i64::try_from(scenario.max_drift_ppm).unwrap_or_default();
    i64::try_from(rng.next_u64() % (2 * scenario.max_drift_ppm + 1)).unwrap_or_default() - max
}

/// Whether something happened that explains a loss with this cause.
fn is_loss_explained(op: &CallState, cause: LossCause, scenario: &Scenario, now: Duration) -> bool {
    match cause {
        LossCause::NotOurs => {
            op.force_released_at.is_some() || (op.store_reported_lost && !scenario.is_fault_free())
        }
        LossCause::Expired => {
            !op.spec.renew
                || op.machine_disrupted
                || (!op.unconfirmed_renewals.is_empty() && !scenario.is_fault_free())
        }
        LossCause::MaxHold => op
            .spec
            .max_hold
            .is_some_and(|max| op.machine_disrupted || now.saturating_sub(op.started_at) + max / 50 >= max),
        LossCause::ShutDown => op.machine_disrupted,
        _ => false,
    }
}

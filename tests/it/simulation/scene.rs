//! All components of a run, and the checks that run whenever a holder uses its lock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lockattr::{Held, LockError, Locker, LossCause, SimMachine, Wait};

use super::actor::Ended;
use super::chance::Chance;
use super::clock::StoreClock;
use super::ledger::Ledger;
use super::one_by_one::OneByOne;
use super::op::{Belief, Op};
use super::weather::{Flaw, Sharing, Weather};
use super::wire::Wire;
use super::witness::{Fault, Witness};

pub(super) struct Scene {
    pub(super) weather: Weather,
    pub(super) clock: StoreClock,
    pub(super) witness: Arc<Witness>,
    pub(super) ledger: Arc<Ledger>,
    hosts: Mutex<Vec<Host>>,
    registers: Mutex<Registers>,
}

/// One machine and the process on it.
pub(super) struct Host {
    pub(super) machine: SimMachine,
    pub(super) wire: Wire,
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
    last: BTreeMap<String, u64>,
    unchecked: BTreeMap<String, u64>,
    stale: u64,
}

impl Scene {
    pub(super) fn new(scenario: &Weather, rng: &mut Chance, is_traced: bool) -> Arc<Self> {
        let clock = StoreClock::new();
        let history = Witness::new(clock.clone(), scenario.clone(), is_traced);
        let oracle = Arc::new(Ledger::new(clock.clone(), Arc::clone(&history), scenario.flaw));
        let hosts = (0..scenario.machines)
            .map(|_| {
                let machine = SimMachine::new(rng.number());
                let network =
                    Wire::new(Arc::clone(&oracle), Arc::clone(&history), scenario.clone(), rng.split());
                let locker = start(scenario, &network, &machine);
                machine.drift(drift(scenario, rng));
                Host {
                    machine,
                    wire: network,
                    locker,
                    generation: 0,
                    closing: false,
                    closed: false,
                    crashed: false,
                }
            })
            .collect();
        Arc::new(Self {
            weather: scenario.clone(),
            clock,
            witness: history,
            ledger: oracle,
            hosts: Mutex::new(hosts),
            registers: Mutex::default(),
        })
    }

    /// Runs `f` on the host with index `machine`.
    pub(super) fn host<T>(&self, machine: usize, f: impl FnOnce(&mut Host) -> T) -> T {
        f(&mut self.hosts()[machine])
    }

    pub(super) fn hosts(&self) -> MutexGuard<'_, Vec<Host>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn generation(&self, machine: usize) -> u64 {
        self.host(machine, |host| host.generation)
    }

    pub(super) fn locker_of(&self, op: u64) -> Locker {
        let machine = self.witness.op(op, |op| op.machine).unwrap_or_default();
        self.host(machine, |host| host.locker.clone())
    }

    /// Starts the process of a machine again, after its locker was shut down.
    pub(super) fn restart(&self, machine: usize) {
        self.host(machine, |host| {
            host.locker = start(&self.weather, &host.wire, &host.machine);
            host.generation += 1;
            (host.closing, host.closed) = (false, false);
        });
    }

    /// Records that `op` has acquired its lock, and checks that this is allowed.
    pub(super) fn believes(&self, op: u64, held: &Held) {
        let tokens: Vec<_> =
            held.keys().filter_map(|key| Some((key.to_owned(), held.token_of(key)?.get()))).collect();
        for (key, token) in &tokens {
            self.ledger.passed_on(key, *token, op);
        }
        self.witness.note(|| format!("op {op} has {tokens:?}"));
        self.witness.entered(op, Belief { tokens, held: held.clone(), ended: false });
        let machine = self.witness.op(op, |op| op.machine).unwrap_or_default();
        if self.host(machine, |host| host.closed) {
            self.witness.fault(Fault::AfterShutdown, || format!("{op} got its lock from a locker that ends"));
        }
        self.look(op);
    }

    /// The body of `op` is about to be polled.
    pub(super) fn polled(&self, op: u64, stops_on_loss: bool) {
        let held = self.look(op);
        if stops_on_loss && !held {
            self.witness.fault(Fault::PolledAfterLoss, || format!("the body of {op} is polled"));
        }
    }

    /// A dropped guard, a cancelled call and a panic return no error, so only the handle shows that their lock was lost.
    pub(super) fn body_ended(&self, op: u64) {
        let checked = self.witness.op(op, |op| {
            op.body_alive = false;
            op.belief.as_ref().map(|view| view.held.check())
        });
        if let Some(Some(Err(LockError::Lost { cause, .. }))) = checked
            && cause != LossCause::GivenBack
        {
            self.lost(op, cause);
        }
    }

    /// Records the loss of a lock, which some event must explain.
    fn lost(&self, op: u64, cause: LossCause) {
        let is_explained = self.witness.op(op, |op| {
            op.lost = true;
            explains(op, cause, &self.weather, self.clock.elapsed())
        });
        if is_explained == Some(false) {
            self.witness.fault(Fault::FalseLoss, || format!("{op} lost its lock: {cause:?}"));
        }
    }

    /// Whether the guard of `op` reports the lock as held. If so, no conflicting guard may, and the store must agree.
    fn look(&self, op: u64) -> bool {
        let Some(Some(view)) = self.witness.op(op, |op| op.belief.clone()) else { return false };
        let held = view.held.is_held();
        if !held {
            self.witness.op(op, |op| op.belief.as_mut().map(|view| view.ended = true));
            return false;
        }
        if view.ended {
            self.witness.fault(Fault::StillBelieved, || format!("{op} says it is held after it was lost"));
        }
        if self.is_excused(op) {
            return true;
        }
        for (key, token) in &view.tokens {
            if let Err(reason) = self.ledger.is_live(key, *token) {
                self.witness
                    .fault(Fault::BeliefWithoutLease, || format!("{op} says it is held, but {reason}"));
            }
        }
        let mut holders: Vec<_> = self.witness.rivals(op);
        holders.retain(|(_, theirs)| theirs.is_held());
        let allowed_others = match self.witness.op(op, |op| op.wish.sharing) {
            Some(Sharing::Permits(max)) => usize::try_from(max).unwrap_or(usize::MAX) - 1,
            _ => 0,
        };
        if holders.len() > allowed_others {
            self.witness.fault(Fault::TwoBelievers, || {
                let others: Vec<_> = holders.iter().map(|(other, _)| other).collect();
                format!("{op} and {others:?} say they hold it")
            });
        }
        true
    }

    fn is_excused(&self, op: u64) -> bool {
        let now = self.clock.elapsed();
        self.witness.op(op, |op| op.is_excused(now)) == Some(true)
    }

    /// A write made at an instant at which the guard reported the lock as held.
    pub(super) fn write(&self, op: u64, key: &str, token: u64) {
        let last = self.registers().last.insert(key.to_owned(), token);
        let forced = self.is_excused(op);
        if last.is_some_and(|last| last > token) && !forced {
            self.witness.fault(Fault::StaleWrite, || format!("{op} wrote {token} after {last:?}"));
        }
        self.write_unchecked(key, token);
    }

    /// A write that arrives now, no matter when it was sent, at a register that does not check tokens.
    pub(super) fn write_unchecked(&self, key: &str, token: u64) {
        let registers = &mut *self.registers();
        let last = registers.unchecked.insert(key.to_owned(), token);
        if last.is_some_and(|last| last > token) {
            registers.stale += 1;
        }
    }

    pub(super) fn stale_writes(&self) -> u64 {
        self.registers().stale
    }

    fn registers(&self) -> MutexGuard<'_, Registers> {
        self.registers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `op` has ended. An error must be of an expected kind, and some event must explain it.
    pub(super) fn ended(&self, op: u64, generation: u64, outcome: &Ended) {
        self.witness.note(|| format!("op {op} ends: {outcome:?}"));
        self.look(op);
        let now = self.clock.elapsed();
        let still_held = self.witness.op(op, |op| {
            op.answered.get_or_insert(now);
            op.belief.as_ref().is_some_and(|view| view.held.is_held())
        });
        if still_held == Some(true) {
            self.witness
                .fault(Fault::StillBelieved, || format!("{op} released its lock, but its handle says held"));
        }
        let Some(Err(error)) = outcome else { return };
        let scenario = &self.weather;
        let explained = match error {
            LockError::Busy { locked, holder, .. } => {
                self.check_busy(op, locked.key(), holder.is_some());
                self.witness.op(op, |op| op.wish.wait != Wait::Forever)
            }
            LockError::Store { .. } => Some(!scenario.is_calm()),
            LockError::ShuttingDown { .. } => self.witness.op(op, |op| {
                let host = |host: &mut Host| host.closing || host.generation != generation;
                self.host(op.machine, host)
            }),
            LockError::Lost { cause, .. } => {
                self.lost(op, *cause);
                Some(true)
            }
            _ => Some(false),
        };
        if explained != Some(true) {
            self.witness.fault(Fault::Undeclared, || format!("{op}: {error}"));
        }
    }

    /// A call may only fail as busy if another call held the key at some time while it waited.
    fn check_busy(&self, op: u64, key: &str, has_holder: bool) {
        // Waiters behind the front of a local queue only know its last response, which is at most one poll interval
        // old.
        let poll_interval = Duration::from_millis(1_100) + self.weather.delay * 4;
        let since = self.witness.op(op, |op| op.started.saturating_sub(poll_interval)).unwrap_or_default();
        // A call may use several owners in succession. A late request of an earlier one may block the next.
        let is_checkable = has_holder && !self.weather.is_belated() && !self.weather.back_steps;
        if is_checkable && !self.ledger.was_held_by_another(key, op, since) {
            self.witness.fault(Fault::FalseBusy, || format!("{op} was told that {key} is taken"));
        }
    }
}

fn start(scenario: &Weather, network: &Wire, machine: &SimMachine) -> Locker {
    let locker = if scenario.atomic_many {
        Locker::simulated(network.clone(), machine)
    } else {
        Locker::simulated(OneByOne(network.clone()), machine)
    };
    locker.lock_delay(scenario.lock_delay)
}

pub(super) fn drift(scenario: &Weather, rng: &mut Chance) -> i64 {
    if scenario.flaw == Some(Flaw::SlowMachines) {
        return -330_000;
    }
    let max = i64::try_from(scenario.drift).unwrap_or_default();
    i64::try_from(rng.number() % (2 * scenario.drift + 1)).unwrap_or_default() - max
}

/// Whether something happened that explains a loss with this cause.
fn explains(op: &Op, cause: LossCause, scenario: &Weather, now: Duration) -> bool {
    match cause {
        LossCause::NotOurs => op.forced.is_some() || (op.store_said_lost && !scenario.is_calm()),
        LossCause::Expired => {
            !op.wish.renew || op.disturbed || (!op.unanswered_renewals.is_empty() && !scenario.is_calm())
        }
        LossCause::MaxHold => op
            .wish
            .max_hold
            .is_some_and(|max| op.disturbed || now.saturating_sub(op.started) + max / 50 >= max),
        LossCause::ShutDown => op.disturbed,
        _ => false,
    }
}

//! Everything that takes part in a run, and the checks that are made whenever a holder looks at its lock.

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
    /// Whether the process is being shut down, or will be as soon as its machine goes on.
    pub(super) closing: bool,
    /// Whether its locker takes no new locks.
    pub(super) closed: bool,
    pub(super) crashed: bool,
}

/// The data under the locks: the last token written for each key, and how often an older one came after it.
#[derive(Default)]
struct Registers {
    last: BTreeMap<String, u64>,
    unchecked: BTreeMap<String, u64>,
    stale: u64,
}

impl Scene {
    pub(super) fn new(weather: &Weather, chance: &mut Chance, traces: bool) -> Arc<Self> {
        let clock = StoreClock::new();
        let witness = Witness::new(clock.clone(), weather.clone(), traces);
        let ledger = Arc::new(Ledger::new(clock.clone(), Arc::clone(&witness), weather.flaw));
        let hosts = (0..weather.machines)
            .map(|_| {
                let machine = SimMachine::new(chance.number());
                let wire =
                    Wire::new(Arc::clone(&ledger), Arc::clone(&witness), weather.clone(), chance.split());
                let locker = start(weather, &wire, &machine);
                machine.drift(drift(weather, chance));
                Host { machine, wire, locker, generation: 0, closing: false, closed: false, crashed: false }
            })
            .collect();
        Arc::new(Self {
            weather: weather.clone(),
            clock,
            witness,
            ledger,
            hosts: Mutex::new(hosts),
            registers: Mutex::default(),
        })
    }

    /// Looks at one machine, or changes it.
    pub(super) fn host<T>(&self, machine: usize, look: impl FnOnce(&mut Host) -> T) -> T {
        look(&mut self.hosts()[machine])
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

    /// `op` has got its lock.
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
    pub(super) fn polled(&self, op: u64, stops: bool) {
        let held = self.look(op);
        if stops && !held {
            self.witness.fault(Fault::PolledAfterLoss, || format!("the body of {op} is polled"));
        }
    }

    /// A dropped guard, a cancelled call and a panic return no error, so only the handle shows that their lock was lost.
    pub(super) fn body_ended(&self, op: u64) {
        let checked = self.witness.op(op, |op| {
            op.body_alive = false;
            op.belief.as_ref().map(|belief| belief.held.check())
        });
        if let Some(Some(Err(LockError::Lost { cause, .. }))) = checked
            && cause != LossCause::GivenBack
        {
            self.lost(op, cause);
        }
    }

    /// Records the loss of a lock, which must have a reason.
    fn lost(&self, op: u64, cause: LossCause) {
        let is_explained = self.witness.op(op, |op| {
            op.lost = true;
            explains(op, cause, &self.weather, self.clock.elapsed())
        });
        if is_explained == Some(false) {
            self.witness.fault(Fault::FalseLoss, || format!("{op} lost its lock: {cause:?}"));
        }
    }

    /// Whether `op` believes that it has its lock. If so, no other request may believe it, and the store must agree.
    fn look(&self, op: u64) -> bool {
        let Some(Some(belief)) = self.witness.op(op, |op| op.belief.clone()) else { return false };
        let held = belief.held.is_held();
        if !held {
            self.witness.op(op, |op| op.belief.as_mut().map(|belief| belief.ended = true));
            return false;
        }
        if belief.ended {
            self.witness.fault(Fault::StillBelieved, || format!("{op} says it is held after it was lost"));
        }
        if self.is_excused(op) {
            return true;
        }
        for (key, token) in &belief.tokens {
            if let Err(reason) = self.ledger.is_live(key, *token) {
                self.witness
                    .fault(Fault::BeliefWithoutLease, || format!("{op} says it is held, but {reason}"));
            }
        }
        let mut believers: Vec<_> = self.witness.rivals(op);
        believers.retain(|(_, theirs)| theirs.is_held());
        let beside = match self.witness.op(op, |op| op.wish.sharing) {
            Some(Sharing::Permits(most)) => usize::try_from(most).unwrap_or(usize::MAX) - 1,
            _ => 0,
        };
        if believers.len() > beside {
            self.witness.fault(Fault::TwoBelievers, || {
                let others: Vec<_> = believers.iter().map(|(other, _)| other).collect();
                format!("{op} and {others:?} say they hold it")
            });
        }
        true
    }

    fn is_excused(&self, op: u64) -> bool {
        let now = self.clock.elapsed();
        self.witness.op(op, |op| op.is_excused(now)) == Some(true)
    }

    /// A write at the very instant at which the lock was held.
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

    /// The request `op` has ended. It must have ended in a declared way, and for a reason.
    pub(super) fn ended(&self, op: u64, generation: u64, ended: &Ended) {
        self.witness.note(|| format!("op {op} ends: {ended:?}"));
        self.look(op);
        let now = self.clock.elapsed();
        let still = self.witness.op(op, |op| {
            op.answered.get_or_insert(now);
            op.belief.as_ref().is_some_and(|belief| belief.held.is_held())
        });
        if still == Some(true) {
            self.witness
                .fault(Fault::StillBelieved, || format!("{op} released its lock, but its handle says held"));
        }
        let Some(Err(error)) = ended else { return };
        let weather = &self.weather;
        let explained = match error {
            LockError::Busy { locked, holder, .. } => {
                self.check_busy(op, locked.key(), holder.is_some());
                self.witness.op(op, |op| op.wish.wait != Wait::Forever)
            }
            LockError::Store { .. } => Some(!weather.is_calm()),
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

    /// A request may only be told "busy" if another had the key at some time while it waited.
    fn check_busy(&self, op: u64, key: &str, told: bool) {
        // Waiters behind the head of a line know only its last answer, which is at most one pause old.
        let pause = Duration::from_millis(1_100) + self.weather.delay * 4;
        let since = self.witness.op(op, |op| op.started.saturating_sub(pause)).unwrap_or_default();
        // A request may have several owners, one after the other. A late message of an earlier one may block the
        // next.
        let others = told && !self.weather.is_belated() && !self.weather.back_steps;
        if others && !self.ledger.was_held_by_another(key, op, since) {
            self.witness.fault(Fault::FalseBusy, || format!("{op} was told that {key} is taken"));
        }
    }
}

fn start(weather: &Weather, wire: &Wire, machine: &SimMachine) -> Locker {
    let locker = if weather.atomic_many {
        Locker::simulated(wire.clone(), machine)
    } else {
        Locker::simulated(OneByOne(wire.clone()), machine)
    };
    locker.lock_delay(weather.lock_delay)
}

pub(super) fn drift(weather: &Weather, chance: &mut Chance) -> i64 {
    if weather.flaw == Some(Flaw::SlowMachines) {
        return -330_000;
    }
    let most = i64::try_from(weather.drift).unwrap_or_default();
    i64::try_from(chance.number() % (2 * weather.drift + 1)).unwrap_or_default() - most
}

/// Whether something happened that explains a loss for this reason.
fn explains(op: &Op, cause: LossCause, weather: &Weather, now: Duration) -> bool {
    match cause {
        LossCause::NotOurs => op.forced.is_some() || (op.store_said_lost && !weather.is_calm()),
        LossCause::Expired => {
            !op.wish.renew || op.disturbed || (!op.unanswered_renewals.is_empty() && !weather.is_calm())
        }
        LossCause::MaxHold => op
            .wish
            .max_hold
            .is_some_and(|most| op.disturbed || now.saturating_sub(op.started) + most / 50 >= most),
        LossCause::ShutDown => op.disturbed,
        _ => false,
    }
}

//! The record of a run: its trace, the requests of the program, and the promises that were broken.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lockattr::Held;

use super::clock::StoreClock;
use super::op::{Belief, Op};
use super::weather::{Sharing, Weather};
use super::wish::Wish;

/// How long a request for several keys reserves some of them at first.
pub(super) const FIRST_RESERVATION: Duration = Duration::from_millis(250);

/// A promise that was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The store had two leases of a key at once, by its own clock.
    TwoGrants,
    /// Two guards said "held" at the same instant.
    TwoBelievers,
    /// A guard said "held", but the store had no lease for it.
    BeliefWithoutLease,
    /// A guard said "held" again after it was lost, or after it was released.
    StillBelieved,
    TokenOrder,
    /// A write under a lock that said "held" came after a write of a later holder.
    StaleWrite,
    PolledAfterLoss,
    ReleasedUnderBody,
    /// A lock was lost, or a key was busy, and no event explains it.
    FalseLoss,
    FalseBusy,
    /// A request ended in a way that is not allowed.
    Undeclared,
    AfterShutdown,
    Stuck,
    /// A lease was left behind.
    Orphan,
    /// Something went on after everything had ended.
    Leak,
    /// A key was free although a request waited for it.
    IdleKey,
    MinHold,
}

pub(super) struct Witness {
    clock: StoreClock,
    pub(super) weather: Weather,
    traces: bool,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    ops: BTreeMap<u64, Op>,
    faults: Vec<(Fault, String)>,
    trace: String,
    entered: u64,
    passed_on: u64,
    together: u64,
}

impl Witness {
    pub(super) fn new(clock: StoreClock, weather: Weather, traces: bool) -> Arc<Self> {
        Arc::new(Self { clock, weather, traces, seen: Mutex::default() })
    }

    pub(super) fn note(&self, text: impl FnOnce() -> String) {
        if self.traces {
            let at = self.clock.elapsed();
            let _ = writeln!(self.seen().trace, "{:>12.6} {}", at.as_secs_f64(), text());
        }
    }

    pub(super) fn fault(&self, fault: Fault, text: impl FnOnce() -> String) {
        let text = text();
        self.note(|| format!("!! {fault:?}: {text}"));
        self.seen().faults.push((fault, text));
    }

    pub(super) fn begin(&self, machine: usize, wish: &Wish) -> u64 {
        let started = self.clock.elapsed();
        let mut seen = self.seen();
        let op = u64::try_from(seen.ops.len()).unwrap_or_default() + 1;
        let entry = Op {
            machine,
            wish: wish.clone(),
            started,
            answered: None,
            forced: None,
            disturbed: false,
            unanswered_renewals: BTreeSet::new(),
            store_said_lost: false,
            body_alive: false,
            lost: false,
            belief: None,
        };
        seen.ops.insert(op, entry);
        drop(seen);
        self.note(|| format!("op {op} on machine {machine}: {wish:?}"));
        op
    }

    /// Looks at one request, or changes it.
    pub(super) fn op<T>(&self, op: u64, look: impl FnOnce(&mut Op) -> T) -> Option<T> {
        self.seen().ops.get_mut(&op).map(look)
    }

    /// The guards of other requests that have one of the keys of `op`.
    pub(super) fn rivals(&self, op: u64) -> Vec<(u64, Held)> {
        let seen = self.seen();
        let Some(mine) = seen.ops.get(&op).and_then(|mine| mine.belief.as_ref()) else { return Vec::new() };
        let shares =
            |theirs: &Belief| theirs.tokens.iter().any(|(key, _)| mine.tokens.iter().any(|(k, _)| k == key));
        let now = self.clock.elapsed();
        let sharing = seen.ops.get(&op).map_or(Sharing::Nothing, |mine| mine.wish.sharing);
        let others = seen.ops.iter().filter(|(other, theirs)| **other != op && !theirs.is_excused(now));
        others
            .filter(|(_, theirs)| theirs.wish.sharing != Sharing::Readers || sharing != Sharing::Readers)
            .filter_map(|(other, theirs)| Some((*other, theirs.belief.as_ref()?)))
            .filter(|(_, belief)| !belief.ended && shares(belief))
            .map(|(other, belief)| (other, belief.held.clone()))
            .collect()
    }

    pub(super) fn entered(&self, op: u64, belief: Belief) {
        let now = self.clock.elapsed();
        let mut seen = self.seen();
        seen.entered += 1;
        if let Some(entry) = seen.ops.get_mut(&op) {
            entry.answered = Some(now);
            // Timers fire at whole milliseconds, which is too late to renew this.
            if belief.held.remaining() <= Duration::from_millis(2) {
                entry.unanswered_renewals.extend(belief.tokens.iter().map(|(key, _)| key.as_str().into()));
            }
            entry.belief = Some(belief);
        }
    }

    /// The store has granted `key`, which was free since `free_since`. No request may have waited for it all that
    /// time.
    pub(super) fn taken(&self, key: &str, free_since: Duration, now: Duration) {
        if !self.weather.is_calm() {
            return;
        }
        let mut most = Duration::from_millis(1_100) + self.weather.delay * 6;
        if self.weather.sharing != Sharing::Nothing {
            // A request that wanted the key alone, and gave up, still keeps the others out for so long.
            most += Duration::from_millis(2_500);
        }
        let idle: Vec<_> = {
            let seen = self.seen();
            // A request for several keys may reserve this one, for a moment longer than it has waited already.
            let reserving = seen.ops.values().filter(|op| op.wish.waits_for_more_than(key));
            let since = reserving.fold(free_since, |since, op| {
                let end = since.max(op.started) + since.saturating_sub(op.started) + FIRST_RESERVATION;
                since.max(end.min(op.answered.unwrap_or(now)))
            });
            let waiting =
                seen.ops.iter().filter(|(_, op)| op.answered.is_none() && op.wish.waits_only_for(key));
            waiting.map(|(op, entry)| (*op, now.saturating_sub(entry.started.max(since)))).collect()
        };
        for (op, idle) in idle {
            if idle > most {
                self.fault(Fault::IdleKey, || {
                    format!("{key} was free for {idle:?} while {op} waited for it")
                });
            }
        }
    }

    pub(super) fn store_said_lost(&self, op: u64) {
        self.op(op, |op| op.store_said_lost = true);
    }

    /// A request has a key together with others.
    pub(super) fn together(&self) {
        self.seen().together += 1;
    }

    /// The lease of `op` has passed on to another request. So its body must be gone, and its handle must not say
    /// held.
    pub(super) fn passed_on(&self, op: u64) {
        self.seen().passed_on += 1;
        let under_body = self.op(op, |op| op.body_alive) == Some(true);
        if under_body {
            self.fault(Fault::ReleasedUnderBody, || {
                format!("the lease of {op} passed on while its body was there")
            });
        }
        let belief = self.op(op, |op| op.belief.clone()).flatten();
        if belief.is_some_and(|belief| belief.held.is_held()) {
            self.fault(Fault::StillBelieved, || {
                format!("{op} passed its lease on, but its handle says held")
            });
        }
    }

    pub(super) fn forced(&self, op: u64) {
        let now = self.clock.elapsed();
        self.op(op, |op| op.forced = Some(now));
    }

    /// All tasks of this machine were held up, or ended early.
    pub(super) fn disturbed(&self, machine: usize) {
        for op in self.seen().ops.values_mut().filter(|op| op.machine == machine) {
            op.disturbed = true;
        }
    }

    /// The store is about to end a lease for its holder.
    pub(super) fn releasing(&self, op: u64, key: &str, token: u64) {
        let under_body = self
            .op(op, |op| op.body_alive && op.belief.as_ref().is_some_and(|belief| belief.has(key, token)));
        if under_body == Some(true) {
            self.fault(Fault::ReleasedUnderBody, || {
                format!("{key} of {op} was released while its body was there")
            });
        }
    }

    /// A lease with a minimum hold was released, and the key was granted again `held_for` after its first grant.
    pub(super) fn check_min_hold(&self, op: u64, key: &str, token: u64, held_for: Duration) {
        if !self.weather.is_calm() {
            return;
        }
        let least = self.op(op, |op| {
            let entered = op.belief.as_ref().is_some_and(|belief| belief.has(key, token));
            op.wish.min_hold.filter(|_| entered && !op.lost && op.forced.is_none() && !op.disturbed)
        });
        // If the keeper enforces the minimum hold, it counts from the sending of the request, by its own clock.
        let slack = self.weather.delay * 2 + Duration::from_millis(5);
        if let Some(Some(least)) = least
            && held_for + slack + least / 50 < least
        {
            self.fault(Fault::MinHold, || format!("{key} of {op} was kept for {held_for:?} of {least:?}"));
        }
    }

    /// A renewal of `key` is on its way, or has ended `well`.
    pub(super) fn renewing(&self, op: u64, key: &Arc<str>, well: bool) {
        self.op(op, |op| {
            if well && op.belief.as_ref().is_none_or(|belief| belief.held.is_held()) {
                op.unanswered_renewals.remove(key);
            } else {
                op.unanswered_renewals.insert(Arc::clone(key));
            }
        });
    }

    pub(super) fn report(&self) -> Report {
        let seen = &mut *self.seen();
        // Their handles refer to the store, and that to this witness, so a long search would run out of memory.
        seen.ops.clear();
        Report {
            faults: std::mem::take(&mut seen.faults),
            trace: std::mem::take(&mut seen.trace),
            entered: seen.entered,
            passed_on: seen.passed_on,
            together: seen.together,
            stale: 0,
        }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result of a run.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) faults: Vec<(Fault, String)>,
    pub(super) trace: String,
    /// How many locks were taken.
    pub(super) entered: u64,
    /// How often a lease passed from one request of a process to the next.
    pub(super) passed_on: u64,
    /// How many locks were taken while others had the key as well.
    pub(super) together: u64,
    /// How many stale writes a register took because it does not check tokens.
    pub(super) stale: u64,
}

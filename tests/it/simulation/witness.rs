//! The history of a run: its trace, the program's lock calls, and the violations found.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lockattr::Held;

use super::clock::StoreClock;
use super::op::{Belief, Op};
use super::weather::{Sharing, Weather};
use super::wish::Wish;

/// How long a call for several keys initially reserves some of them.
pub(super) const FIRST_RESERVATION: Duration = Duration::from_millis(250);

/// A guarantee that was violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The store had two leases of a key at once, by its own clock.
    TwoGrants,
    /// Two conflicting guards reported "held" at the same instant.
    TwoBelievers,
    /// A guard reported "held", but the store had no lease for it.
    BeliefWithoutLease,
    /// A guard reported "held" after its lock was lost or released.
    StillBelieved,
    TokenOrder,
    /// A write under a guard that reported "held" came after a write of a later holder.
    StaleWrite,
    PolledAfterLoss,
    ReleasedUnderBody,
    /// A lock was lost, or a key was busy, and no event explains it.
    FalseLoss,
    FalseBusy,
    /// A call ended in a way that is not allowed.
    Undeclared,
    AfterShutdown,
    Stuck,
    /// A lease was left behind.
    Orphan,
    /// Requests were still sent, or a lock was still listed, after all calls had ended.
    Leak,
    /// A key was free although a call waited for it.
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
    pub(super) fn new(clock: StoreClock, scenario: Weather, is_traced: bool) -> Arc<Self> {
        Arc::new(Self { clock, weather: scenario, traces: is_traced, seen: Mutex::default() })
    }

    pub(super) fn note(&self, text: impl FnOnce() -> String) {
        if self.traces {
            let at = self.clock.elapsed();
            let _ = writeln!(self.seen().trace, "{:>12.6} {}", at.as_secs_f64(), text());
        }
    }

    pub(super) fn fault(&self, violation: Fault, text: impl FnOnce() -> String) {
        let text = text();
        self.note(|| format!("!! {violation:?}: {text}"));
        self.seen().faults.push((violation, text));
    }

    pub(super) fn begin(&self, machine: usize, spec: &Wish) -> u64 {
        let started = self.clock.elapsed();
        let mut state = self.seen();
        let op = u64::try_from(state.ops.len()).unwrap_or_default() + 1;
        let entry = Op {
            machine,
            wish: spec.clone(),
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
        state.ops.insert(op, entry);
        drop(state);
        self.note(|| format!("op {op} on machine {machine}: {spec:?}"));
        op
    }

    /// Runs `f` on the state of call `op`, if it exists.
    pub(super) fn op<T>(&self, op: u64, f: impl FnOnce(&mut Op) -> T) -> Option<T> {
        self.seen().ops.get_mut(&op).map(f)
    }

    /// The guards of other calls that conflict with `op` on one of its keys.
    pub(super) fn rivals(&self, op: u64) -> Vec<(u64, Held)> {
        let state = self.seen();
        let Some(mine) = state.ops.get(&op).and_then(|mine| mine.belief.as_ref()) else { return Vec::new() };
        let shares =
            |theirs: &Belief| theirs.tokens.iter().any(|(key, _)| mine.tokens.iter().any(|(k, _)| k == key));
        let now = self.clock.elapsed();
        let sharing = state.ops.get(&op).map_or(Sharing::Nothing, |mine| mine.wish.sharing);
        let others = state.ops.iter().filter(|(other, theirs)| **other != op && !theirs.is_excused(now));
        others
            .filter(|(_, theirs)| theirs.wish.sharing != Sharing::Readers || sharing != Sharing::Readers)
            .filter_map(|(other, theirs)| Some((*other, theirs.belief.as_ref()?)))
            .filter(|(_, view)| !view.ended && shares(view))
            .map(|(other, view)| (other, view.held.clone()))
            .collect()
    }

    pub(super) fn entered(&self, op: u64, view: Belief) {
        let now = self.clock.elapsed();
        let mut state = self.seen();
        state.entered += 1;
        if let Some(entry) = state.ops.get_mut(&op) {
            entry.answered = Some(now);
            // Timers fire at whole milliseconds, which is too late to renew this.
            if view.held.remaining() <= Duration::from_millis(2) {
                entry.unanswered_renewals.extend(view.tokens.iter().map(|(key, _)| key.as_str().into()));
            }
            entry.belief = Some(view);
        }
    }

    /// Checks a grant of `key`, which had been free since `free_since`: no call may have waited for it for too long.
    pub(super) fn taken(&self, key: &str, free_since: Duration, now: Duration) {
        if !self.weather.is_calm() {
            return;
        }
        let mut max_idle = Duration::from_millis(1_100) + self.weather.delay * 6;
        if self.weather.sharing != Sharing::Nothing {
            // An exclusive call that gave up still blocks readers and permit holders for this long.
            max_idle += Duration::from_millis(2_500);
        }
        let idle: Vec<_> = {
            let state = self.seen();
            // A call for several keys may reserve this one, for slightly longer than it has already waited.
            let reserving = state.ops.values().filter(|op| op.wish.waits_for_more_than(key));
            let since = reserving.fold(free_since, |since, op| {
                let end = since.max(op.started) + since.saturating_sub(op.started) + FIRST_RESERVATION;
                since.max(end.min(op.answered.unwrap_or(now)))
            });
            let waiting =
                state.ops.iter().filter(|(_, op)| op.answered.is_none() && op.wish.waits_only_for(key));
            waiting.map(|(op, entry)| (*op, now.saturating_sub(entry.started.max(since)))).collect()
        };
        for (op, idle) in idle {
            if idle > max_idle {
                self.fault(Fault::IdleKey, || {
                    format!("{key} was free for {idle:?} while {op} waited for it")
                });
            }
        }
    }

    pub(super) fn store_said_lost(&self, op: u64) {
        self.op(op, |op| op.store_said_lost = true);
    }

    /// Counts a grant of a key that others hold too.
    pub(super) fn together(&self) {
        self.seen().together += 1;
    }

    /// Records that the lease of `op` was handed off. Its body must have been dropped, and its handle must not report
    /// "held".
    pub(super) fn passed_on(&self, op: u64) {
        self.seen().passed_on += 1;
        let under_body = self.op(op, |op| op.body_alive) == Some(true);
        if under_body {
            self.fault(Fault::ReleasedUnderBody, || {
                format!("the lease of {op} passed on while its body was there")
            });
        }
        let view = self.op(op, |op| op.belief.clone()).flatten();
        if view.is_some_and(|view| view.held.is_held()) {
            self.fault(Fault::StillBelieved, || {
                format!("{op} passed its lease on, but its handle says held")
            });
        }
    }

    pub(super) fn forced(&self, op: u64) {
        let now = self.clock.elapsed();
        self.op(op, |op| op.forced = Some(now));
    }

    /// Records that all tasks of this machine were delayed, or ended early.
    pub(super) fn disturbed(&self, machine: usize) {
        for op in self.seen().ops.values_mut().filter(|op| op.machine == machine) {
            op.disturbed = true;
        }
    }

    /// Checks that the body of `op` is gone when the store is about to release its lease.
    pub(super) fn releasing(&self, op: u64, key: &str, token: u64) {
        let under_body =
            self.op(op, |op| op.body_alive && op.belief.as_ref().is_some_and(|view| view.has(key, token)));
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
        let min_hold = self.op(op, |op| {
            let entered = op.belief.as_ref().is_some_and(|view| view.has(key, token));
            op.wish.min_hold.filter(|_| entered && !op.lost && op.forced.is_none() && !op.disturbed)
        });
        // If the keeper enforces the minimum hold, it counts from when the request was sent, by its own clock.
        let slack = self.weather.delay * 2 + Duration::from_millis(5);
        if let Some(Some(min_hold)) = min_hold
            && held_for + slack + min_hold / 50 < min_hold
        {
            self.fault(Fault::MinHold, || format!("{key} of {op} was kept for {held_for:?} of {min_hold:?}"));
        }
    }

    /// Records that a renewal of `key` was sent or, if `succeeded`, got a response.
    pub(super) fn renewing(&self, op: u64, key: &Arc<str>, succeeded: bool) {
        self.op(op, |op| {
            if succeeded && op.belief.as_ref().is_none_or(|view| view.held.is_held()) {
                op.unanswered_renewals.remove(key);
            } else {
                op.unanswered_renewals.insert(Arc::clone(key));
            }
        });
    }

    pub(super) fn report(&self) -> Report {
        let state = &mut *self.seen();
        // The ops' handles refer to the store, which refers to this history. That cycle would exhaust memory in a long
        // search.
        state.ops.clear();
        Report {
            faults: std::mem::take(&mut state.faults),
            trace: std::mem::take(&mut state.trace),
            entered: state.entered,
            passed_on: state.passed_on,
            together: state.together,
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
    /// How many locks were acquired.
    pub(super) entered: u64,
    /// How often a lease was handed off between calls of one process.
    pub(super) passed_on: u64,
    /// How many locks were acquired while others held the key as well.
    pub(super) together: u64,
    /// How many stale writes a register accepted because it does not check tokens.
    pub(super) stale: u64,
}

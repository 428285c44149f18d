//! The history of a run: its trace, the program's lock calls, and the violations found.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lockattr::Held;

use super::call_spec::{CallSpec, CallStyle};
use super::call_state::{CallState, HolderView};
use super::clock::StoreClock;
use super::scenario::{Scenario, Sharing};

/// How long a call for several keys initially reserves some of them.
pub(super) const INITIAL_RESERVATION: Duration = Duration::from_millis(250);

/// A guarantee that was violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Violation {
    /// The store had two leases of a key at once, by its own clock.
    TwoGrants,
    /// Two conflicting guards reported "held" at the same instant.
    TwoHolders,
    /// A guard reported "held", but the store had no lease for it.
    HeldWithoutLease,
    /// A guard reported "held" after its lock was lost or released.
    HeldAfterEnd,
    TokenOrder,
    /// A write under a guard that reported "held" came after a write of a later holder.
    StaleWrite,
    PolledAfterLoss,
    /// A lease was released or handed off under its body, or after that was stopped with `on_cancel = expire`.
    ReleasedWhileBodyAlive,
    /// The lease of a body that was cut off was released or handed off before its key had settled.
    ReleasedUnsettled,
    /// A body with `on_cancel = finish` was stopped although it held its lock.
    BodyCutShort,
    /// A lock was lost, or a key was busy, and no event explains it.
    FalseLoss,
    FalseBusy,
    /// A call ended in a way that is not allowed.
    UnexpectedOutcome,
    AcquiredAfterShutdown,
    Stuck,
    /// A lease was left behind.
    OrphanedLease,
    /// Requests were still sent, or a lock was still listed, after all calls had ended.
    Leak,
    /// A key was free although a call waited for it.
    IdleKey,
    MinHold,
    /// A job ran again in a window that an earlier run had used.
    TwoRunsInWindow,
    /// A job ran again within the minimum hold of a run that had released its lease in time.
    RunWithinMinHold,
    /// A job ran again after a success that was recorded, or could have been.
    RepeatedSuccess,
    /// A job was skipped because of a grant that was never used, or a failed `rerun_failed` run.
    SkippedWithoutRun,
    /// A paused job was granted its key.
    RunInPause,
    /// Pausing or resuming changed whether the last run is a success.
    ErasedSuccess,
    InventedSuccess,
    /// A call was told that its job is done, although no run in its window counts.
    FalseDone,
}

/// A situation that a search must reach, or else its checks prove nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Situation {
    /// A call arrived while the only other call of its process for that key still awaited its first response.
    JoinedLoneCall,
    /// A call with `on_cancel` was dropped while its body ran.
    FinishedAfterCancel,
    LeftToExpire,
    Settled,
    ShortenedLease,
    SkippedInUsedWindow,
    SkippedInMinHold,
    /// A window was granted again after a grant that no body used, without `rerun_failed`.
    ReopenedWindow,
    /// A job ran again in the window or minimum hold of a failed run.
    RerunAfterFailure,
    RecordedSuccess,
    RecordedFailure,
    /// A run succeeded under a live lease, which had expired when its release arrived.
    SuccessRecordedAfterExpiry,
    PausedAfterSuccess,
    /// A job was paused whose last lease had expired without a release.
    PausedAfterExpiry,
    PausedAfterOtherRun,
    /// A job could not be paused, because it was running or in its minimum hold.
    PauseRejected,
    SkippedInPause,
    ForcedReleaseOfPause,
    Resumed,
    RunAfterPause,
}

pub(super) struct History {
    clock: StoreClock,
    pub(super) scenario: Scenario,
    is_traced: bool,
    state: Mutex<HistoryState>,
}

#[derive(Default)]
struct HistoryState {
    ops: BTreeMap<u64, CallState>,
    violations: Vec<(Violation, String)>,
    trace: String,
    acquired: u64,
    handoffs: u64,
    shared_grants: u64,
    situations: Vec<Situation>,
}

impl History {
    pub(super) fn new(clock: StoreClock, scenario: Scenario, is_traced: bool) -> Arc<Self> {
        Arc::new(Self { clock, scenario, is_traced, state: Mutex::default() })
    }

    pub(super) fn trace(&self, text: impl FnOnce() -> String) {
        if self.is_traced {
            let at = self.clock.elapsed();
            let _ = writeln!(self.state().trace, "{:>12.6} {}", at.as_secs_f64(), text());
        }
    }

    pub(super) fn record_violation(&self, violation: Violation, text: impl FnOnce() -> String) {
        let text = text();
        self.trace(|| format!("!! {violation:?}: {text}"));
        self.state().violations.push((violation, text));
    }

    pub(super) fn record_situation(&self, situation: Situation) {
        self.state().situations.push(situation);
    }

    pub(super) fn begin_call(&self, machine: usize, spec: &CallSpec) -> u64 {
        let started = self.clock.elapsed();
        let mut state = self.state();
        let op = u64::try_from(state.ops.len()).unwrap_or_default() + 1;

        let is_waiting = |other: &&CallState| other.machine == machine && other.wait_ended_at.is_none();
        let mut rivals =
            state.ops.values().filter(is_waiting).filter(|other| other.spec.keys.contains(&spec.keys[0]));
        if let (Some(first), None) = (rivals.next(), rivals.next())
            && first.started_at == started
            && [&first.spec, spec].iter().all(|call| call.waits_only_for(&spec.keys[0]))
        {
            state.situations.push(Situation::JoinedLoneCall);
        }

        let entry = CallState {
            machine,
            spec: spec.clone(),
            started_at: started,
            wait_ended_at: None,
            succeeded_at: None,
            force_released_at: None,
            machine_disrupted: false,
            unconfirmed_renewals: BTreeSet::new(),
            store_reported_lost: false,
            body_alive: false,
            body_ended: false,
            settles_until: Duration::ZERO,
            lost: false,
            view: None,
        };
        state.ops.insert(op, entry);
        drop(state);

        self.trace(|| format!("op {op} on machine {machine}: {spec:?}"));
        op
    }

    /// Runs `f` on the state of call `op`, if it exists.
    pub(super) fn with_call<T>(&self, op: u64, f: impl FnOnce(&mut CallState) -> T) -> Option<T> {
        self.state().ops.get_mut(&op).map(f)
    }

    /// The guards of other calls that conflict with `op` on one of its keys.
    pub(super) fn conflicting_guards(&self, op: u64) -> Vec<(u64, Held)> {
        let state = self.state();
        let Some(mine) = state.ops.get(&op).and_then(|mine| mine.view.as_ref()) else { return Vec::new() };
        let shares = |theirs: &HolderView| {
            theirs.tokens.iter().any(|(key, _)| mine.tokens.iter().any(|(k, _)| k == key))
        };
        let now = self.clock.elapsed();
        let sharing = state.ops.get(&op).map_or(Sharing::Exclusive, |mine| mine.spec.sharing);
        let others = state
            .ops
            .iter()
            .filter(|(other, theirs)| **other != op && !theirs.may_be_unaware_of_forced_release(now));
        others
            .filter(|(_, theirs)| theirs.spec.sharing != Sharing::Readers || sharing != Sharing::Readers)
            .filter_map(|(other, theirs)| Some((*other, theirs.view.as_ref()?)))
            .filter(|(_, view)| !view.ended && shares(view))
            .map(|(other, view)| (other, view.held.clone()))
            .collect()
    }

    pub(super) fn record_acquired(&self, op: u64, view: HolderView) {
        let now = self.clock.elapsed();
        let mut state = self.state();
        state.acquired += 1;
        if let Some(entry) = state.ops.get_mut(&op) {
            entry.wait_ended_at = Some(now);
            // Timers fire at whole milliseconds, which is too late to renew this.
            if view.held.remaining() <= Duration::from_millis(2) {
                entry.unconfirmed_renewals.extend(view.tokens.iter().map(|(key, _)| key.as_str().into()));
            }
            entry.view = Some(view);
        }
    }

    /// Checks a grant of `key`, which had been free since `free_since`: no call may have waited for it for too long.
    pub(super) fn check_idle_time(&self, key: &str, free_since: Duration, now: Duration) {
        if !self.scenario.is_fault_free() {
            return;
        }

        let mut max_idle = Duration::from_millis(1_100) + self.scenario.max_delay * 6;
        if self.scenario.sharing != Sharing::Exclusive {
            // An exclusive call that gave up still blocks readers and permit holders for this long.
            max_idle += Duration::from_millis(2_500);
        }

        let idle: Vec<_> = {
            let state = self.state();
            // A call for several keys may reserve this one, for slightly longer than it has already waited.
            let reserving = state.ops.values().filter(|op| op.spec.waits_for_more_than(key));
            let since = reserving.fold(free_since, |since, op| {
                let end =
                    since.max(op.started_at) + since.saturating_sub(op.started_at) + INITIAL_RESERVATION;
                since.max(end.min(op.wait_ended_at.unwrap_or(now)))
            });

            // A `once_per` call waits for its window, even if the key is free.
            let waiting = state.ops.iter().filter(|(_, op)| {
                op.wait_ended_at.is_none() && op.spec.waits_only_for(key) && op.spec.once_per.is_none()
            });
            waiting.map(|(op, entry)| (*op, now.saturating_sub(entry.started_at.max(since)))).collect()
        };

        for (op, idle) in idle {
            if idle > max_idle {
                self.record_violation(Violation::IdleKey, || {
                    format!("{key} was free for {idle:?} while {op} waited for it")
                });
            }
        }
    }

    pub(super) fn record_lost_response(&self, op: u64) {
        self.with_call(op, |op| op.store_reported_lost = true);
    }

    /// Counts a grant of a key that others hold too.
    pub(super) fn record_shared_grant(&self) {
        self.state().shared_grants += 1;
    }

    /// Records that the lease of `op` was handed off. Its body must have been dropped, and its handle must not report
    /// "held".
    pub(super) fn record_handoff(&self, op: u64) {
        self.state().handoffs += 1;
        self.check_settled(op, self.clock.elapsed());
        let under_body =
            self.with_call(op, |op| op.body_alive || op.is_unfinished(CallStyle::Expire)) == Some(true);
        if under_body {
            self.record_violation(Violation::ReleasedWhileBodyAlive, || {
                format!("the lease of {op} passed on while its body was there")
            });
        }
        let view = self.with_call(op, |op| op.view.clone()).flatten();
        if view.is_some_and(|view| view.held.is_held()) {
            self.record_violation(Violation::HeldAfterEnd, || {
                format!("{op} passed its lease on, but its handle says held")
            });
        }
    }

    pub(super) fn record_forced_release(&self, op: u64) {
        let now = self.clock.elapsed();
        self.with_call(op, |op| op.force_released_at = Some(now));
    }

    /// Records that all tasks of this machine were delayed, or ended early.
    pub(super) fn record_disruption(&self, machine: usize) {
        for op in self.state().ops.values_mut().filter(|op| op.machine == machine) {
            op.machine_disrupted = true;
        }
    }

    /// Checks that the body of `op` is gone when the store is about to release its lease, after which the key
    /// stays locked for `lasts`.
    pub(super) fn check_release(&self, op: u64, key: &str, token: u64, lasts: Duration) {
        let under_body = self.with_call(op, |op| {
            (op.body_alive || op.is_unfinished(CallStyle::Expire)) && op.has_run_under(key, token)
        });
        if under_body == Some(true) {
            self.record_violation(Violation::ReleasedWhileBodyAlive, || {
                format!("{key} of {op} was released while its body was there")
            });
        }
        if self.with_call(op, |op| op.has_run_under(key, token)) == Some(true) {
            self.check_settled(op, self.clock.elapsed() + lasts);
        }
    }

    /// A lease with a minimum hold was released, and the key was granted again `held_for` after its first grant.
    pub(super) fn check_min_hold(&self, op: u64, key: &str, token: u64, held_for: Duration) {
        if !self.scenario.is_fault_free() {
            return;
        }
        let min_hold = self.with_call(op, |op| {
            let counts = op.has_run_under(key, token) && op.counts_as_run();
            op.spec
                .min_hold
                .filter(|_| counts && !op.lost && op.force_released_at.is_none() && !op.machine_disrupted)
        });
        // If the keeper enforces the minimum hold, it counts from when the request was sent, by its own clock.
        let slack = self.scenario.max_delay * 2 + Duration::from_millis(5);
        if let Some(Some(min_hold)) = min_hold
            && held_for + slack + min_hold / 50 < min_hold
        {
            self.record_violation(Violation::MinHold, || {
                format!("{key} of {op} was kept for {held_for:?} of {min_hold:?}")
            });
        }
    }

    /// Records that a renewal of `key` was sent or, if `succeeded`, got a response.
    pub(super) fn record_renewal(&self, op: u64, key: &Arc<str>, succeeded: bool) {
        self.with_call(op, |op| {
            if succeeded && op.view.as_ref().is_none_or(|view| view.held.is_held()) {
                op.unconfirmed_renewals.remove(key);
            } else {
                op.unconfirmed_renewals.insert(Arc::clone(key));
            }
        });
    }

    pub(super) fn report(&self) -> Report {
        let state = &mut *self.state();
        // The ops' handles refer to the store, which refers to this history. That cycle would exhaust memory in a long
        // search.
        state.ops.clear();
        Report {
            violations: std::mem::take(&mut state.violations),
            trace: std::mem::take(&mut state.trace),
            acquired: state.acquired,
            handoffs: state.handoffs,
            shared_grants: state.shared_grants,
            situations: std::mem::take(&mut state.situations),
            stale_writes: 0,
        }
    }

    fn state(&self) -> MutexGuard<'_, HistoryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result of a run.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) violations: Vec<(Violation, String)>,
    pub(super) trace: String,
    /// How many locks were acquired.
    pub(super) acquired: u64,
    /// How often a lease was handed off between calls of one process.
    pub(super) handoffs: u64,
    /// How many locks were acquired while others held the key as well.
    pub(super) shared_grants: u64,
    pub(super) situations: Vec<Situation>,
    /// How many stale writes a register accepted because it does not check tokens.
    pub(super) stale_writes: u64,
}

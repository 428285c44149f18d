//! A body that is cut off keeps its keys for a while.

use std::collections::BTreeSet;
use std::time::Duration;

use lockattr::{LockError, LossCause};

use super::call_spec::CallStyle;
use super::history::{History, Situation, Violation};
use super::run::run;
use super::scenario::{InjectedBug, Scenario, Sharing};
use super::{check_seeds, seeds};

/// A key stops settling at least this long before its lease expires.
const MIN_EXPIRY_MARGIN: Duration = Duration::from_millis(50);

impl History {
    /// Records that the body of `op` was dropped at an await point, at `now`.
    pub(super) fn record_cut_off(&self, op: u64, now: Duration) {
        self.with_call(op, |op| {
            let has_body = !matches!(op.spec.style, CallStyle::ReleaseGuard | CallStyle::DropGuard);
            let (Some(view), Some(acquired_at)) = (&op.view, op.wait_ended_at) else { return };
            if !self.scenario.settles || !has_body || op.spec.sharing == Sharing::Readers {
                return;
            }
            // Renewals end at `max_hold`, so a body that continues can outlast its lease.
            let is_freshly_renewed = op.spec.renew && op.spec.style != CallStyle::ContinueOnLoss;
            let lease_left = match view.held.check() {
                Err(LockError::Lost { cause: LossCause::MaxHold, .. })
                    if is_freshly_renewed && self.scenario.is_fault_free() =>
                {
                    (op.spec.expires / 2).saturating_sub(MIN_EXPIRY_MARGIN).min(op.spec.expires / 4)
                }
                _ => view.held.remaining(),
            };
            let time = (now.saturating_sub(acquired_at) * 3)
                .clamp(Duration::from_millis(5), Duration::from_secs(10));
            // The machine's clock may drift.
            op.settles_until = now + time.min(op.spec.expires / 3).min(lease_left).mul_f64(0.95);
        });
    }

    /// Checks the release or handoff of the lease of `op`, which frees its keys at `now`.
    pub(super) fn check_settled(&self, op: u64, now: Duration) {
        let until = self.with_call(op, |op| (!op.machine_disrupted).then_some(op.settles_until)).flatten();
        match until {
            Some(until) if now < until => self.record_violation(Violation::ReleasedUnsettled, || {
                format!("the lease of {op} ended {:?} early", until.saturating_sub(now))
            }),
            Some(until) if !until.is_zero() => self.record_situation(Situation::Settled),
            _ => {}
        }
    }
}

fn settle(seed: u64, scenario: &mut Scenario) {
    scenario.settles = true;
    scenario.cancelled_percent = 50;
    scenario.has_on_cancel = seed.is_multiple_of(5);
    scenario.sharing = match seed % 4 {
        0 => Sharing::Readers,
        1 => Sharing::Permits(2),
        _ => Sharing::Exclusive,
    };
}

#[test]
fn keys_settle_and_are_then_released() {
    // A machine crashes while it finishes a dropped call, a body continues long after its `max_hold`, and one reaches
    // that under a lease of 100 ms.
    let rare = [1_360, 1_709, 1_823];
    let reached = check_seeds(seeds(2_000).chain(rare), settle).situations;
    for situation in [Situation::Settled, Situation::ShortenedLease] {
        assert!(reached.get(&situation) > Some(&(seeds(2_000).end / 10)), "{reached:?}");
    }
}

#[test]
fn a_key_that_does_not_settle_is_detected() {
    let reports = (0..60).map(|seed| {
        run(seed, false, |scenario| {
            settle(seed, scenario);
            scenario.bug = Some(InjectedBug::SkipsSettling);
        })
    });
    let found: BTreeSet<_> =
        reports.flat_map(|report| report.violations).map(|(violation, _)| violation).collect();
    assert_eq!(found, [Violation::ReleasedUnsettled].into());
}

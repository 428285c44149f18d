//! Releases a lease, retrying until the store can no longer hold anything for its owner.
//!
//! Invariants: a release does not depend on the caller's future, runtime or deadline. It is sent after renewal has
//! stopped and the body has been dropped.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::Claim;
use crate::error::{LossCause, StoreError, WINDOW_MAY_BE_USED_WARNING};
use crate::held::HeldState;
use crate::held::validity::Status;
use crate::lease::{Lease, Owner, Released};
use crate::lock::engine::inner::{LockerInner, RELEASE_TIMEOUT};
use crate::lock::state::retry::jittered_backoff;
use crate::lock::state::table::LeaseTable;
use crate::observe;
use crate::rt::queue_timeout;
use crate::store::contract::Feature;

/// With this many concurrent release loops, they start to retry less often.
const RELEASE_LOOP_THRESHOLD: usize = 100;
/// How long to keep trying to reopen a window, which stays used after its lease has expired.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(3600);

impl Claim {
    /// Sends one release. If it fails, or an earlier request may still arrive, dropping the claim sends more.
    pub(crate) async fn release(&mut self) -> Result<Released, StoreError> {
        let (mut held_for, mut keep) = (Duration::ZERO, None);
        if let Some(hold) = &self.ended_hold {
            drop(hold.renewing.lock().await);
            held_for = hold.held_for();
            keep = minimum_hold(&self.shared, hold);
        }
        let is_first = !std::mem::replace(&mut self.release_sent, true);
        let limit = self.shared.extend_timeout_for_slow_store(RELEASE_TIMEOUT, &self.leases);
        let response = {
            let unused: Option<Box<[Lease]>> =
                self.is_unused.then(|| self.leases.iter().map(Lease::clone_with_window_unused).collect());
            let work = pin!(send_release(&self.shared, unused.as_deref().unwrap_or(&self.leases), keep));
            self.shared
                .with_timeout(limit, queue_timeout::scope(queue_timeout::for_call_timeout(limit), work))
                .await
        };
        let timed_out = || Err(StoreError::unknown(format!("no response within {limit:.0?}")));
        let response = response.unwrap_or_else(timed_out).map(|response| {
            let was_overtaken = response != Released::Released
                && self.shared.leases.is_release_repeated(self.leases[0].owner);
            if was_overtaken { Released::Released } else { response }
        });
        match &response {
            Ok(response) => {
                let ended_by_others = is_first && *response != Released::Released;
                self.on_release_response(*response, held_for, keep, ended_by_others);
            }
            Err(error) => observe::report_release_failed(&self.locked, self.shared.store.name(), error),
        }
        if is_first && self.is_unused && response.is_err() && !self.leases[0].owner.is_provisional() {
            // A caller that was dropped or shut down gets no error that could carry this warning.
            tracing::warn!(
                template = self.locked.template(),
                store = self.shared.store.name(),
                "{WINDOW_MAY_BE_USED_WARNING}"
            );
        }
        response
    }

    /// Repeats the release of `hold`, whose task is stalled. That task still reports the outcome, and retries a failure.
    pub(crate) async fn repeat_release(shared: Arc<LockerInner>, hold: Arc<HeldState>) {
        drop(hold.renewing.lock().await);
        let ended = |lease: &Lease| {
            if hold.is_success_unreported() { lease.clone_with_window_unused() } else { lease.clone() }
        };
        let leases: Vec<Lease> = hold.leases.iter().map(ended).collect();
        let request = pin!(send_release(&shared, &leases, minimum_hold(&shared, &hold)));
        match shared.with_timeout(RELEASE_TIMEOUT, request).await {
            Some(Ok(Released::Released)) => {
                hold.leases.iter().for_each(|lease| shared.wait_queues.wake(&lease.key));
            }
            Some(Ok(_)) => shared.leases.forget_repeated_release(hold.owner()),
            _ => {}
        }
    }

    /// `ended_by_others` means that the lease had already ended in the store before our first release.
    fn on_release_response(
        &mut self,
        response: Released,
        held_for: Duration,
        keep: Option<Duration>,
        ended_by_others: bool,
    ) {
        let (shared, leases) = (&self.shared, &self.leases);
        let is_first = shared.leases.finish_release(leases[0].owner);
        let kept = keep.and_then(|keep| keep.checked_sub(held_for)).filter(|left| !left.is_zero());
        // A lease that a delayed request acquires after this was never used, so it has no minimum hold.
        let ended = self.ended_hold.take();
        let was_held = ended.is_some();
        let may_have_freed = is_first && (was_held || response != Released::NotHeld || leases.len() > 1);
        if may_have_freed || response == Released::Released {
            leases.iter().for_each(|lease| shared.wait_queues.wake(&lease.key));
        }
        self.outstanding.on_released(response == Released::Released);
        self.is_done |= self.outstanding.is_clear();
        // Log last, because the application's subscriber may panic.
        match ended {
            Some(hold)
                if ended_by_others && hold.cached_status() == Status::Closed && hold.is_unexpired() =>
            {
                hold.report_lost(LossCause::NotOurs);
            }
            Some(_) if response != Released::NotHeld => {
                observe::report_released(&self.locked, self.shared.store.name(), held_for, kept);
            }
            _ => {}
        }
    }

    /// Repeats the release until no lease can remain in the store.
    pub(super) async fn release_until_clear(mut self) {
        let shared = Arc::clone(&self.shared);
        let releasing = Arc::clone(&shared.release_loops);
        // Remove the table entry even if no release ever gets a response.
        let _remove = RemoveOnDrop(&shared.leases, self.leases[0].owner);
        if let Some(hold) = self.ended_hold.clone().filter(|hold| hold.cached_status() == Status::Held) {
            // The store does not support minimum holds, so the lease keeps being renewed until this one ends.
            shared.env.sleep_until(hold.acquired_at() + hold.min_hold().unwrap_or_default()).await;
            hold.mark_closed();
            shared.leases.start_release(hold.owner());
            self.abandon();
        }
        let since = shared.env.now();
        // A provisional lease reopens its window by expiring.
        let window =
            self.leases[0].once_per.filter(|_| self.is_unused && !self.leases[0].owner.is_provisional());
        let mut reopen_until = window.map(|window| since + window.min(REOPEN_TIMEOUT));
        let mut permit = None;
        for attempt in 1.. {
            // `release` logs its own failure.
            let response = self.release().await;
            drop(permit.take());
            let retry_after = response.as_ref().err().and_then(StoreError::retry_after).unwrap_or_default();
            let was_found = response.as_ref().is_ok_and(|released| *released != Released::NotHeld);
            let now = shared.env.now();
            reopen_until = reopen_until.filter(|until| !was_found && self.may_waste_window() && now < *until);
            // A long outage must not accumulate these loops.
            let reopen_deadline =
                reopen_until.filter(|_| Arc::strong_count(&releasing) < RELEASE_LOOP_THRESHOLD);
            let Some(until) = self.outstanding.pending_until(now).max(reopen_deadline) else { break };
            let mut backoff = jittered_backoff(attempt, shared.env.random());
            if self.ended_hold.is_none() {
                // No held lock is at stake, only a request that probably never arrived. After an outage there may be
                // thousands of these, with leases of hours, and they must not crowd out other requests.
                let load_factor =
                    u32::try_from(Arc::strong_count(&releasing) / RELEASE_LOOP_THRESHOLD).unwrap_or(u32::MAX);
                backoff = backoff.saturating_mul(1 + load_factor).max(now.since(since) / 60);
            }
            shared.env.sleep_until((now + backoff.max(retry_after)).min(until)).await;
            // After a response, only a late grant can be left. It would expire by itself, but its window would stay used.
            if response.is_ok() {
                let acquire_permit = pin!(shared.repeat_release_permits.acquire());
                permit = shared.with_timeout(shared.env.now().until(until), acquire_permit).await;
                if permit.is_none() && reopen_until.is_none() {
                    break;
                }
            }
        }
    }
}

/// The minimum hold that the store is to enforce. After a loss there is none.
fn minimum_hold(shared: &LockerInner, hold: &HeldState) -> Option<Duration> {
    hold.min_hold().filter(|_| hold.cached_status() == Status::Closed && shared.store.supports(Feature::Keep))
}

/// Releases all of `leases`, and returns the worst of the store's responses.
async fn send_release(
    shared: &LockerInner,
    leases: &[Lease],
    keep: Option<Duration>,
) -> Result<Released, StoreError> {
    let LockerInner { store, env, throttle, .. } = shared;
    let [lease] = leases else {
        let responses =
            throttle.limit_request(env, RELEASE_TIMEOUT, store.release_many(leases, keep)).await?;
        let worst = [Released::NotHeld, Released::AlreadyReleased];
        return Ok(worst.into_iter().find(|bad| responses.contains(bad)).unwrap_or(Released::Released));
    };
    throttle.limit_request(env, RELEASE_TIMEOUT, store.release(lease, keep)).await
}

/// Removes a lease from the table on drop, even if the store panics. Otherwise a shutdown would wait for it.
struct RemoveOnDrop<'a>(&'a LeaseTable, Owner);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        self.0.finish_release(self.1);
    }
}

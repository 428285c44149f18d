//! Upkeep of leases: one task waits for what is due, and each renewal is a task of its own.
//!
//! Invariants: renewal never re-creates a record; an error is not a loss; this and `HeldState::standing` are the only places
//! that decide a loss.

mod pinned;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use super::claim::Claim;
use super::shared::{RELEASE_TIMEOUT, Shared};
use crate::error::{LockError, Locked, LossCause, StoreError};
use crate::held::HeldState;
use crate::held::validity::{self, Standing};
use crate::lease::{Lease, Mode, Renewed};
use crate::lock::state::flow::{self, Load, Slot};
use crate::lock::state::table::{Due, Offer};
use crate::observe;
use crate::rt::future::{either, until};
use crate::store::contract::Feature;
use crate::time::Moment;

/// Starts the task that keeps up the locker's leases, unless it runs already.
pub(crate) fn start(shared: &Arc<Shared>) -> Result<(), LockError> {
    shared.env.start().map_err(|error| LockError::Setup {
        reason: format!("failed to start the keeper thread: {error}; check the process's resource limits"),
    })?;
    if !shared.kept_up.swap(true, Ordering::AcqRel) {
        shared.env.spawn(Box::pin(run(Arc::downgrade(shared))));
    }
    Ok(())
}

async fn run(weak: Weak<Shared>) {
    while let Some(shared) = weak.upgrade() {
        let (env, earlier) = (Arc::clone(&shared.env), Arc::clone(&shared.leases.earlier));
        let (due, next) = shared.leases.take_due(env.now());
        for due in due {
            match due {
                Due::Look(hold) => env.spawn(Box::pin(attend(Arc::clone(&shared), hold))),
                Due::GiveBack(locked, offer) => {
                    let shared = Arc::clone(&shared);
                    // A task of its own: it calls code of the application, and a panic there must not end the upkeep.
                    env.spawn(Box::pin(async move { give_back(&shared, &locked, *offer) }));
                }
            }
        }
        // A locker that is not used any more can go.
        drop(shared);
        if next == Moment::NEVER {
            earlier.notified().await;
        } else {
            either(env.sleep_until(next), pin!(earlier.notified())).await;
        }
    }
}

fn give_back(shared: &Arc<Shared>, locked: &Locked, offer: Offer) {
    let _lease = match offer {
        Offer::ByStore(turn) => Claim::of_nobody(shared, turn, locked.clone()),
        Offer::ByTask(hold, _) => Claim::left_by(shared, &hold),
    };
    observe::not_taken_up(locked, shared.store.name());
}

/// Does what is due for one hold, once.
async fn attend(shared: Arc<Shared>, hold: Arc<HeldState>) {
    if let Some((slot, now)) = wait_for_slot(&shared, &hold).await {
        renew(&shared, &hold, slot, now).await;
        if hold.state.may_be_late(now, hold.leases[0].ttl) {
            shared.env.spawn(Box::pin(look_for_others(Arc::clone(&shared), Arc::clone(&hold))));
        }
    }
    let Some(next) = hold.look_at(shared.env.now()) else { return pinned::watch(&shared, &hold).await };
    // First, since the application's log may panic.
    shared.leases.look_at(&hold, next);
    if hold.standing() == Standing::Held {
        look_at_body(&shared, &hold);
    }
}

/// Waits until a renewal may be sent, and returns the time. `None` if none is due, or no longer.
async fn wait_for_slot<'a>(shared: &'a Shared, hold: &HeldState) -> Option<(Slot<'a>, Moment)> {
    let due =
        || Some(shared.env.now()).filter(|now| hold.step(|term| term.due(*now)) == validity::Due::Renew);
    let mut now = due()?;
    let (deadline, timeout, is_retry) =
        hold.step(|term| (term.stop_at(), term.renewal_timeout(now), term.is_retrying()));
    let lane = if is_retry { &shared.renewals.retries } else { &shared.renewals.first };
    let (keys, demand) = (hold.leases.len() as u64, flow::demand(&hold.leases));
    let mut slot = lane.enter(&shared.env, Load { keys, demand, deadline, timeout });
    let patience = (timeout / 2).max(Duration::from_millis(10));
    while let Some(ready) = slot.ready.clone() {
        let pause = shared.env.sleep_until(deadline.min(now + patience));
        either(either(pin!(hold.is_over()), pause), pin!(ready.notified())).await;
        now = due()?;
        if slot.try_start(patience) {
            break;
        }
    }
    Some((slot, now))
}

/// If a renewal ends by a panic, of the store or of whoever is told, or with its runtime, the lock counts as lost.
struct Alarm<'a>(Option<&'a HeldState>);

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        if let Some(hold) = self.0 {
            hold.lose(LossCause::RenewalDied);
        }
    }
}

async fn renew(shared: &Shared, hold: &HeldState, slot: Slot<'_>, sent: Moment) {
    let _renewing = hold.renewing.lock().await;
    if hold.last_standing() != Standing::Held {
        return;
    }
    let mut alarm = Alarm(Some(hold));
    let limit = hold.step(|term| term.renewal_timeout(sent));
    let answer = {
        let timeout = pin!(time_out(shared, hold, &slot, sent, limit));
        until(either(pin!(hold.is_over()), timeout), pin!(renew_all(shared, &hold.leases))).await
    };
    let (now, random) = (shared.env.now(), shared.env.random());
    if now.since(sent) > limit / 2 {
        // Long enough for the retries and the next regular renewal.
        shared.throttle.engage(now + limit * 6);
    }
    match answer {
        Some(Ok(Some(remaining))) => {
            slot.succeeded(sent, now);
            *hold.renewal_error.lock() = None;
            let late = hold.step(|term| term.renewed(sent, now, remaining, random));
            observe::renewed(hold.locked(), shared.store.name(), now, late);
        }
        Some(Ok(None)) => hold.lose(LossCause::NotOurs),
        Some(Err(error)) => {
            let error = Arc::new(error);
            *hold.renewal_error.lock() = Some(Arc::clone(&error));
            // Stores report their own timeouts this way.
            if error.is_unknown() {
                slot.timed_out();
            }
            hold.step(|term| {
                term.renewal_failed(now, random);
                term.defer_renewal(now, error.retry_after().unwrap_or_default());
            });
            observe::renewal_failed(hold.locked(), shared.store.name(), now, Some(&error));
        }
        None if hold.last_standing() != Standing::Held => {}
        None => {
            // An earlier error from the store says more than a timeout.
            let timed_out = || Arc::new(StoreError::unknown(format!("no response within {limit:.1?}")));
            hold.renewal_error.lock().get_or_insert_with(timed_out);
            slot.timed_out();
            hold.step(|term| term.renewal_failed(now, random));
            shared.store.reach().silent(now.since(sent));
            observe::renewal_failed(hold.locked(), shared.store.name(), now, None);
        }
    }
    alarm.0 = None;
}

/// Ends when a renewal has to be retried. On a very slow link even the smallest window takes longer than `limit`. Retrying
/// would then waste every response, so a renewal keeps its place while those ahead of it complete.
async fn time_out(shared: &Shared, hold: &HeldState, slot: &Slot<'_>, sent: Moment, limit: Duration) {
    let (deadline, is_retry) = hold.step(|term| (term.stop_at(), term.is_retrying()));
    let is_crowded = || shared.leases.load().0 as u64 > flow::MIN_WINDOW;
    // A retry may be behind the abandoned attempts of other locks, whose responses nobody sees.
    let mut at = sent + if is_retry && is_crowded() { limit * 2 } else { limit };
    loop {
        shared.env.sleep_until(at.min(deadline)).await;
        let now = shared.env.now();
        if now >= deadline || !is_crowded() || !slot.is_advancing(sent, now) {
            return;
        }
        at = now + limit / 2;
    }
}

/// Renews all leases. Returns the shortest time that any of them lasts, or `None` if one is lost.
///
/// They are renewed at the same time. One after the other, the last lease could run out while we wait for the
/// answers about the others.
pub(crate) async fn renew_all(shared: &Shared, leases: &[Lease]) -> Result<Option<Duration>, StoreError> {
    let mut renewals: Vec<_> = leases.iter().map(|lease| shared.store.renew(lease)).collect();
    let mut shortest = Duration::MAX;
    poll_fn(|cx| {
        let mut next = 0;
        while let Some(renewal) = renewals.get_mut(next) {
            match renewal.as_mut().poll(cx) {
                Poll::Ready(Ok(Renewed::Renewed { remaining })) => {
                    shortest = shortest.min(remaining);
                    drop(renewals.swap_remove(next));
                }
                Poll::Ready(Ok(Renewed::Lost)) => return Poll::Ready(Ok(None)),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => next += 1,
            }
        }
        if renewals.is_empty() { Poll::Ready(Ok(Some(shortest))) } else { Poll::Pending }
    })
    .await
}

/// Whether others have had a key since its grant. Somebody may have ended the lease by hand, and then a late request of the
/// same owner got the key once more. The store renews that lease as if it were the first.
async fn look_for_others(shared: Arc<Shared>, hold: Arc<HeldState>) {
    // A shared key gets new tokens while the lease lasts, and the nodes of a quorum may get them at a renewal.
    if hold.leases[0].mode != Mode::Exclusive || !shared.store.supports(Feature::OneStep) {
        return;
    }
    let look = async {
        for (lease, last) in hold.last_tokens() {
            if let Ok(Some(record)) = shared.store.inspect(&lease.key).await
                && record.token > last
            {
                hold.lose(LossCause::NotOurs);
                return;
            }
        }
    };
    // Without an answer, the next renewal asks again.
    shared.within(RELEASE_TIMEOUT, pin!(look)).await;
}

/// Wakes a body that has been idle for long. If it is not polled even then, its task is stuck, and we log a
/// warning: its lock would be renewed for ever.
fn look_at_body(shared: &Shared, hold: &HeldState) {
    let Some(polled) = hold.guards.last_polled() else { return };
    let idle = shared.env.now().since(polled);
    let ttl = hold.leases[0].ttl;
    if idle > ttl * 10 {
        if hold.guards.tell_once() {
            observe::body_not_polled(hold.locked(), idle);
        }
    } else if idle > ttl * 8 {
        hold.guards.wake_bodies();
    }
}

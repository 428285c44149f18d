//! Keeps a caller's place in the store's waitlist, and tells the caller when to attempt.
//!
//! Invariants: one background task sends all requests for a place, so a cancelled caller's removal follows its insertion.
//! The task pauses while it is the caller's turn, so a caller that is not polled is evicted like a dead one.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::shared::Shared;
use crate::error::StoreError;
use crate::lease::{Holder, Lease, Mode, Owner};
use crate::lock::state::polling::{backoff, grace, interval};
use crate::lock::state::retry::{LONG_WAIT, full_jitter};
use crate::lock::state::waiters::Line;
use crate::rt::future::{either, until};
use crate::rt::sync::Mutex;
use crate::store::contract::waitlist::{KeyState, WaitlistRequest, WaitlistStatus};
use crate::time::Moment;

const TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest interval for readers, which all poll as if they were first, and behind a local holder, which wakes us.
const RELAXED: Duration = Duration::from_millis(20);

/// Dropping it gives up the place.
pub(crate) struct Place(Arc<Link>);

struct Link {
    shared: Arc<Shared>,
    progress: Mutex<Progress>,
    turn: Notify,
    resumed: Notify,
    hinted: Notify,
    dropped: Notify,
}

#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub(crate) arrival: Option<u64>,
    pub(crate) holder: Option<Arc<Holder>>,
    /// The owner of the last attempt, which a delayed request may yet make the holder.
    owner: Option<Owner>,
}

/// What a place is for.
pub(crate) struct Waiter {
    pub(crate) lease: Lease,
    pub(crate) line: Arc<Line>,
    pub(crate) since: Moment,
    pub(crate) deadline: Moment,
    pub(crate) arrival: Option<u64>,
}

impl Place {
    pub(crate) fn new(shared: &Arc<Shared>, waiter: Waiter, permit: OwnedSemaphorePermit) -> Self {
        let [turn, resumed, hinted, dropped] = Default::default();
        let progress = Mutex::default();
        let link = Arc::new(Link { shared: Arc::clone(shared), progress, turn, resumed, hinted, dropped });
        let poller = Poller {
            link: Arc::clone(&link),
            id: shared.env.random(),
            waiter,
            may_have_place: false,
            polled: shared.env.now(),
            most_ahead: 0,
            suspect: None,
        };
        shared.env.spawn(Box::pin(async move {
            poller.run().await;
            drop(permit);
        }));
        Self(link)
    }

    /// Waits until the caller should attempt, which includes when the waitlist cannot be read.
    pub(crate) async fn turn(&self) {
        self.0.turn.notified().await;
    }

    /// The attempt found the key held.
    pub(crate) fn resume(&self, owner: Option<Owner>) {
        self.0.progress.lock().owner = owner;
        self.0.resumed.notify_one();
    }

    /// The key may have been released.
    pub(crate) fn hint(&self) {
        self.0.hinted.notify_one();
    }

    pub(crate) fn progress(&self) -> Progress {
        self.0.progress.lock().clone()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if !self.0.shared.env.is_forked() {
            self.0.dropped.notify_one();
        }
    }
}

/// Whether a new caller can attempt without overtaking a waiter. Takes no place.
pub(crate) async fn has_room(shared: &Shared, lease: &Lease) -> bool {
    let request = WaitlistRequest::new(shared.env.random(), Duration::ZERO);
    send(shared, lease, request).await.is_none_or(|status| status.should_attempt)
}

async fn send(shared: &Shared, lease: &Lease, request: WaitlistRequest) -> Option<WaitlistStatus> {
    let request = shared.store.waitlist(lease, request);
    let limit = shared.timeout(TIMEOUT, std::slice::from_ref(lease));
    let response = shared.within(limit, shared.throttle.apply(&shared.env, limit, request)).await;
    let response = response.unwrap_or_else(|| Err(StoreError::unknown("the request timed out")));
    response.inspect_err(|error| tracing::debug!(%error, "the waitlist is unavailable")).ok()
}

struct Poller {
    link: Arc<Link>,
    id: u64,
    waiter: Waiter,
    may_have_place: bool,
    polled: Moment,
    most_ahead: u32,
    /// The first waiter, once the key has been available to it, and when to evict it. That stands even if a caller without
    /// a place takes the key meanwhile, or such callers could hide a dead waiter forever. A live one rejoins.
    suspect: Option<(u64, Moment)>,
}

impl Poller {
    async fn run(mut self) {
        let link = Arc::clone(&self.link);
        let (env, mut attempts) = (&link.shared.env, 0);
        let mut dropped = pin!(link.dropped.notified());
        loop {
            let status = self.poll().await;
            let pause = async {
                let (pause, listens) =
                    if let Some(status) = status.as_ref().filter(|status| !status.should_attempt) {
                        attempts = 0;
                        (self.pause(status), status.ahead <= 1)
                    } else {
                        link.turn.notify_one();
                        link.resumed.notified().await;
                        attempts += 1;
                        (self.pause_after(attempts, status.as_ref()), true)
                    };
                let sleep = pin!(async {
                    env.sleep_until(env.now() + pause).await;
                    let at = link.shared.polling.lock().reserve_poll(env.now());
                    // Other keys' polls must not postpone an eviction.
                    if at > env.now() && self.suspect.is_none() {
                        env.sleep_until(at).await;
                    }
                });
                if listens {
                    either(pin!(link.hinted.notified()), sleep).await;
                } else {
                    sleep.await;
                }
            };
            if until(pin!(pause), &mut dropped).await.is_some() {
                break;
            }
        }
        if self.may_have_place {
            // If this fails, the place expires or is evicted.
            send(&link.shared, &self.waiter.lease, WaitlistRequest::new(self.id, Duration::ZERO)).await;
        }
    }

    async fn poll(&mut self) -> Option<WaitlistStatus> {
        let (shared, lease) = (&self.link.shared, &mut self.waiter.lease);
        lease.owner = self.link.progress.lock().owner.unwrap_or(lease.owner);
        let sent = shared.env.now();
        let request = WaitlistRequest {
            arrival: self.waiter.arrival,
            evict: self.suspect.take_if(|(_, at)| *at <= sent).map(|(first, _)| first),
            is_releasing: self.waiter.arrival.is_none() && !shared.leases.going_back(&lease.key).is_empty(),
            ..WaitlistRequest::new(self.id, sent.until(self.waiter.deadline))
        };
        let is_held_here = self.waiter.line.is_held_here();
        let status = send(shared, &self.waiter.lease, request).await;
        self.may_have_place |= status.as_ref().is_none_or(|status| status.arrival.is_some());
        let (status, now) = (status?, shared.env.now());
        self.waiter.arrival = status.arrival.or(self.waiter.arrival);
        self.most_ahead = self.most_ahead.max(status.ahead);
        self.suspect.take_if(|(first, _)| status.first != Some(*first));
        self.polled = now;
        let holder = match &status.key {
            KeyState::Available { idle } => {
                let left = grace(status.ahead, now.since(self.waiter.since).min(*idle));
                self.suspect = self.suspect.or(status.first.map(|first| (first, now + left)));
                None
            }
            KeyState::Held { holder, .. } => holder.clone(),
        };
        if status.ahead > 0 || holder.is_some() && !is_held_here && !request.is_releasing {
            shared.others.want(Arc::clone(&self.waiter.lease.key), now);
        }
        let mut progress = self.link.progress.lock();
        (progress.arrival, progress.holder) = (self.waiter.arrival, holder);
        Some(status)
    }

    fn pause(&self, status: &WaitlistStatus) -> Duration {
        let waited = self.polled.since(self.waiter.since);
        let (age, expiry) = match status.key {
            KeyState::Held { age, remaining, .. } if waited < LONG_WAIT => (age, remaining),
            _ => (Duration::ZERO, Duration::MAX),
        };
        let per_turn = waited / (self.most_ahead - status.ahead + 1);
        let mut pause = interval(status.ahead, age, per_turn).max(backoff(waited));
        if self.waiter.lease.mode == Mode::Shared || self.waiter.line.is_held_here() {
            pause = pause.max(RELAXED);
        }
        pause.min(expiry).min(self.suspect.map_or(Duration::MAX, |(_, at)| self.polled.until(at)))
    }

    /// The pause after so many `attempts` in a row. They recur behind readers and on a pinned key, and cost up to four requests each.
    fn pause_after(&self, attempts: u32, status: Option<&WaitlistStatus>) -> Duration {
        let env = &self.link.shared.env;
        let least = backoff(env.now().since(self.waiter.since));
        let is_transient =
            attempts == 1 && status.is_none_or(|status| matches!(status.key, KeyState::Available { .. }));
        if is_transient { least } else { full_jitter(attempts - 1, env.random()).max(least * 4) }
    }
}

//! The one way to wait on any store: [`StoreQueue::join`] acquires the keys or keeps the caller's place, and may suggest
//! when to call it again.
//!
//! Most stores need only [`Store::join`](super::Store::join). On a store with a waitlist, `place` polls that, and attempts
//! once the caller is first.
//!
//! Invariant: a waitlist only delays attempts, and never one that keeps no place. Its errors fail no call.

mod pacing;
mod place;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use self::pacing::Pacing;
use self::place::{Place, RESERVE_INTERVAL};
use super::contract::erased::ErasedStore;
use crate::error::StoreError;
use crate::lease::{Acquired, AcquiredMany, Lease, Mode, Waiting};
use crate::rt::env::Env;
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// The most waitlist places of a locker. Further callers retry without one.
const MAX_PLACES: u16 = 256;

/// A locker's view of the waiters in its store.
pub(crate) struct StoreQueue {
    store: Arc<dyn ErasedStore>,
    env: Env,
    pacing: Mutex<Pacing>,
    places: Arc<Semaphore>,
}

/// The parameters of an attempt by a caller that waits.
#[derive(Clone, Copy)]
pub(crate) struct Join {
    /// `stays` is zero for the last attempt, and for one that gives up its place.
    pub(crate) waiting: Waiting,
    pub(crate) started: Moment,
    pub(crate) deadline: Moment,
    /// Whether the caller waits on behalf of its process. Others take no place.
    pub(crate) is_front: bool,
}

pub(crate) struct Response {
    pub(crate) acquired: AcquiredMany,
    /// A release may grant the key to this owner.
    pub(crate) is_queued: bool,
    pub(crate) next_poll: Option<NextPoll>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct NextPoll {
    pub(crate) after: Duration,
    /// Far back in a waitlist, a release changes nothing.
    pub(crate) wakes_on_release: bool,
}

/// One caller's places in the store. Dropping it gives them up.
#[derive(Default)]
pub(crate) struct Position(Option<Box<State>>);

#[derive(Default)]
struct State {
    /// The caller waits at the last, and reserves the others.
    places: Vec<Place>,
    /// The same in all waitlists, so that callers with several keys never wait for each other in a cycle.
    arrival: Option<u64>,
    /// An earlier key was busy when a later one had become free. Until then, nothing suggests that a reservation is needed.
    was_sent_back: bool,
}

impl Position {
    /// Gives up all places. The caller regains its position if it joins again.
    pub(crate) fn leave(&mut self) {
        self.0.iter_mut().for_each(|state| state.places.clear());
    }

    /// Keeps the place at which the caller waits, and those whose key's index `is_reserved`.
    pub(crate) fn retain_reserved(&mut self, is_reserved: impl Fn(usize) -> bool) {
        if let Some(State { places, .. }) = self.0.as_deref_mut() {
            let awaited = places.last().map(|place| place.index);
            places.retain(|place| Some(place.index) == awaited || is_reserved(place.index));
        }
    }
}

impl StoreQueue {
    pub(crate) fn new(store: Arc<dyn ErasedStore>, env: Env) -> Arc<Self> {
        let places = Arc::new(Semaphore::new(MAX_PLACES.into()));
        Arc::new(Self { store, env, pacing: Mutex::default(), places })
    }

    /// Makes one attempt, regardless of other waiters.
    pub(crate) async fn attempt(
        &self,
        leases: &[Lease],
        waiting: Option<Waiting>,
    ) -> Result<Response, StoreError> {
        let acquired = match (leases, waiting) {
            ([lease], Some(waiting)) => self.store.join(lease, waiting).await?,
            ([lease], None) => self.store.acquire(lease).await?,
            _ => {
                let acquired = self.store.acquire_many(leases).await?;
                return Ok(Response { acquired, is_queued: false, next_poll: None });
            }
        };
        let is_queued = matches!(acquired, Acquired::Taken { queued: true, .. });
        Ok(Response { acquired: acquired.into(), is_queued, next_poll: None })
    }

    /// Acquires all of `leases`, or takes or keeps a place at the key that is in the way.
    pub(crate) async fn join(
        self: &Arc<Self>,
        position: &mut Position,
        leases: &[Lease],
        join: Join,
    ) -> Result<Response, StoreError> {
        let is_last = join.waiting.stays.is_zero();
        if is_last || !self.store.has_waitlist() {
            return self.attempt(leases, Some(join.waiting).filter(|_| is_last || join.is_front)).await;
        }
        // Boxed, so that other stores do not pay for its size.
        let mut response = Box::pin(self.join_waitlist(position, leases, join)).await?;
        if let Some(poll) = &mut response.next_poll
            && position.0.as_ref().is_some_and(|state| state.places.len() > 1)
        {
            poll.after = poll.after.min(RESERVE_INTERVAL);
        }
        Ok(response)
    }

    /// A lock of this process has ended.
    pub(crate) fn released(&self, leases: &[Lease], held_for: Duration) {
        if self.store.has_waitlist() {
            let (mut pacing, now) = (self.pacing.lock(), self.env.now());
            for lease in leases {
                pacing.released(&lease.key, held_for, now);
            }
        }
    }

    /// Waits until all places have been given up.
    pub(crate) async fn drained(&self) {
        drop(self.places.acquire_many(MAX_PLACES.into()).await);
    }

    async fn join_waitlist(
        self: &Arc<Self>,
        position: &mut Position,
        leases: &[Lease],
        join: Join,
    ) -> Result<Response, StoreError> {
        let (sent, mut probe) = (join.waiting.asked, None);
        // A waiting writer keeps readers out, so they need not check for one.
        if position.0.as_ref().is_none_or(|state| state.places.is_empty()) && leases[0].mode != Mode::Shared {
            let mut pacing = self.pacing.lock();
            let contended = leases.iter().position(|lease| pacing.is_contended(&lease.key, sent));
            let mut start = contended.map(|index| (index, true));
            if start.is_none() {
                probe = leases.iter().enumerate().find_map(|(index, lease)| {
                    pacing.reserve_probe(&lease.key, sent).map(|class| (index, class))
                });
                start = probe.map(|(index, _)| (index, false));
            }
            if let Some((index, is_contended)) = start {
                position.0.get_or_insert_default().wait_at(self, leases, join, index, is_contended);
            }
        }
        if let Some(state) = &mut position.0 {
            let response = state.poll(leases, join).await;
            if let Some((_, class)) = probe {
                self.pacing.lock().probed(class, sent, self.env.now());
            }
            if let Some(response) = response {
                return Ok(response);
            }
        }
        let mut response = self.attempt(leases, Some(join.waiting)).await?;
        match response.acquired {
            AcquiredMany::Taken { index, remaining, .. }
                if join.is_front && !leases[index].is_window_used() =>
            {
                let place = position.0.get_or_insert_default().wait_at(self, leases, join, index, true);
                response.next_poll = place.map(|place| place.rejected(remaining, sent));
            }
            AcquiredMany::Taken { .. } => position.leave(),
            _ => {}
        }
        Ok(response)
    }
}

impl State {
    /// Makes the key at `index` the one to wait at. `None` if the locker has no place left.
    fn wait_at(
        &mut self,
        queue: &Arc<StoreQueue>,
        leases: &[Lease],
        join: Join,
        index: usize,
        is_contended: bool,
    ) -> Option<&mut Place> {
        self.was_sent_back |= self.places.last().is_some_and(|place| index < place.index);
        self.places.retain(|place| place.index == index || self.was_sent_back);
        self.places.sort_by_key(|place| place.index == index);
        if self.places.last().is_none_or(|place| place.index != index) {
            let Some(place) = Place::new(queue, leases, join, index, is_contended) else {
                self.places.clear();
                return None;
            };
            self.places.push(place);
        }
        self.places.last_mut()
    }

    /// Returns `None` if the caller should attempt now.
    async fn poll(&mut self, leases: &[Lease], join: Join) -> Option<Response> {
        let (place, earlier) = self.places.split_last_mut()?;
        for place in earlier {
            place.reserve(leases, join, &mut self.arrival).await;
        }
        place.poll(leases, join, &mut self.arrival).await
    }
}

//! Tracks the guards of one held lock and when their bodies were last polled, so that the keeper can detect a stuck
//! body.
//!
//! Invariant: once the last guard has ended, no other can be added, because the lock is being released.

use std::sync::{Arc, MutexGuard};
use std::task::Waker;
use std::thread::ThreadId;
use std::time::Duration;

use super::turn::TurnMutex;
use crate::rt::executor;
use crate::rt::sync::Mutex;
use crate::time::Moment;

pub(crate) struct Guards(Mutex<GuardsInner>);

struct GuardsInner {
    bodies: Vec<BodyState>,
    turn_mutexes: Vec<(Arc<str>, TurnMutex)>,
    /// Whether the warning that no body is being polled has been logged.
    stall_reported: bool,
    /// The longest time between two polls of a body. `None` unless awaits are timed.
    longest_await: Option<Duration>,
    thread: ThreadId,
}

/// The state of one guard's body.
#[derive(Default)]
struct BodyState {
    guard_id: u32,
    /// `None` if the guard has not polled a body.
    polled_at: Option<Moment>,
    waker: Option<Waker>,
}

impl Default for Guards {
    /// Starts with one guard, whose ID is 0.
    fn default() -> Self {
        Self(Mutex::new(GuardsInner {
            bodies: vec![BodyState::default()],
            turn_mutexes: Vec::new(),
            stall_reported: false,
            longest_await: None,
            thread: executor::mark_thread_as_executor(),
        }))
    }
}

impl Guards {
    /// Adds a guard and returns its ID, or `None` if the last guard has already ended.
    pub(crate) fn add(&self) -> Option<u32> {
        let mut inner = self.lock();
        let guard = inner.bodies.last()?.guard_id + 1;
        inner.bodies.push(BodyState { guard_id: guard, ..BodyState::default() });
        Some(guard)
    }

    /// Removes a guard. Returns whether it was the last.
    pub(crate) fn remove_and_check_if_last(&self, guard: u32) -> bool {
        let mut inner = self.lock();
        let removed = inner.bodies.extract_if(.., |body| body.guard_id == guard).next();
        let is_last = inner.bodies.is_empty();
        drop(inner);
        // Dropping a waker may run arbitrary code, so do it outside the mutex.
        drop(removed);
        is_last
    }

    /// Whether the last guard has ended.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().bodies.is_empty()
    }

    /// The mutex with which the outermost calls that reenter `key` take turns.
    pub(super) fn turn_mutex(&self, key: &Arc<str>) -> TurnMutex {
        let mutexes = &mut self.lock().turn_mutexes;
        let index = mutexes.iter().position(|(other, _)| other == key).unwrap_or_else(|| {
            mutexes.push((Arc::clone(key), TurnMutex::default()));
            mutexes.len() - 1
        });
        Arc::clone(&mutexes[index].1)
    }

    /// Records that the body of `guard` is about to be polled.
    pub(crate) fn record_poll(&self, guard: u32, now: Moment, waker: &Waker) {
        let mut inner = self.lock();
        inner.stall_reported = false;
        inner.thread = executor::mark_thread_as_executor();
        let GuardsInner { bodies, longest_await, .. } = &mut *inner;
        if let Some(body) = bodies.iter_mut().find(|body| body.guard_id == guard) {
            if let (Some(before), Some(longest)) = (body.polled_at.replace(now), longest_await) {
                *longest = now.since(before).max(*longest);
            }
            match &mut body.waker {
                Some(stored) => stored.clone_from(waker),
                None => body.waker = Some(waker.clone()),
            }
        }
    }

    /// Starts or stops timing the bodies' awaits.
    pub(crate) fn time_awaits(&self, is_timed: bool) {
        self.lock().longest_await = is_timed.then_some(Duration::ZERO);
    }

    /// The longest await so far, including those that are pending at `now`. Zero unless awaits are timed.
    pub(crate) fn longest_await(&self, now: Moment) -> Duration {
        let inner = self.lock();
        let pending = inner.bodies.iter().filter_map(|body| Some(now.since(body.polled_at?)));
        inner.longest_await.map_or_default(|longest| pending.fold(longest, Duration::max))
    }

    /// When any of the bodies was last polled, if ever.
    pub(crate) fn last_polled(&self) -> Option<Moment> {
        self.lock().bodies.iter().filter_map(|body| body.polled_at).max()
    }

    /// The thread that last polled a body, or else the one that acquired the lock.
    pub(crate) fn last_polling_thread(&self) -> ThreadId {
        self.lock().thread
    }

    pub(crate) fn wake_bodies(&self) {
        let wakers: Vec<_> = self.lock().bodies.iter().filter_map(|body| body.waker.clone()).collect();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Records that the warning about a body that is not being polled is logged. Returns `false` if it was already
    /// logged since a body was last polled.
    pub(crate) fn try_mark_stall_reported(&self) -> bool {
        !std::mem::replace(&mut self.lock().stall_reported, true)
    }

    fn lock(&self) -> MutexGuard<'_, GuardsInner> {
        self.0.lock()
    }
}

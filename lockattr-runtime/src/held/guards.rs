//! The guards of one held lock, and what the keeper knows about the bodies that run under them.
//!
//! Invariant: once the last guard has ended, no other can join: the lock is being given back.

use std::sync::MutexGuard;
use std::task::Waker;
use std::thread::ThreadId;

use crate::rt::executor;
use crate::rt::sync::Mutex;
use crate::time::Moment;

pub(crate) struct Guards(Mutex<List>);

struct List {
    bodies: Vec<Body>,
    /// Whether the log says that no body is polled.
    is_told: bool,
    thread: ThreadId,
}

/// The body of one guard.
struct Body {
    guard: u32,
    /// When it was polled last; `None` while the guard polls none.
    polled: Option<Moment>,
    waker: Option<Waker>,
}

impl Default for Guards {
    /// The first guard, with the number 0.
    fn default() -> Self {
        let first = Body { guard: 0, polled: None, waker: None };
        Self(Mutex::new(List { bodies: vec![first], is_told: false, thread: executor::mark() }))
    }
}

impl Guards {
    /// Adds a guard and returns its number. `None` if the last one has ended.
    pub(crate) fn join(&self) -> Option<u32> {
        let mut list = self.list();
        let guard = list.bodies.last()?.guard + 1;
        list.bodies.push(Body { guard, polled: None, waker: None });
        Some(guard)
    }

    /// Removes a guard. Returns whether it was the last.
    pub(crate) fn leave(&self, guard: u32) -> bool {
        let mut list = self.list();
        let gone = list.bodies.extract_if(.., |body| body.guard == guard).next();
        let is_last = list.bodies.is_empty();
        drop(list);
        // A waker may run code of its own when it is dropped.
        drop(gone);
        is_last
    }

    /// Whether the last guard has ended.
    pub(crate) fn are_gone(&self) -> bool {
        self.list().bodies.is_empty()
    }

    /// The body of `guard` is about to be polled.
    pub(crate) fn polls(&self, guard: u32, now: Moment, waker: &Waker) {
        let mut list = self.list();
        list.is_told = false;
        list.thread = executor::mark();
        if let Some(body) = list.bodies.iter_mut().find(|body| body.guard == guard) {
            body.polled = Some(now);
            match &mut body.waker {
                Some(kept) => kept.clone_from(waker),
                None => body.waker = Some(waker.clone()),
            }
        }
    }

    /// When one of the bodies was polled last; `None` if there is none.
    pub(crate) fn last_polled(&self) -> Option<Moment> {
        self.list().bodies.iter().filter_map(|body| body.polled).max()
    }

    /// The thread that last polled a body, or else the one that acquired the lock.
    pub(crate) fn thread(&self) -> ThreadId {
        self.list().thread
    }

    pub(crate) fn wake_bodies(&self) {
        let wakers: Vec<_> = self.list().bodies.iter().filter_map(|body| body.waker.clone()).collect();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Whether to log that no body is polled: true once, until one is polled again.
    pub(crate) fn tell_once(&self) -> bool {
        !std::mem::replace(&mut self.list().is_told, true)
    }

    fn list(&self) -> MutexGuard<'_, List> {
        self.0.lock()
    }
}

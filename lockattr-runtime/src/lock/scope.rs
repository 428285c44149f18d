//! Which keys the body holds that is being polled. Without this, a body that asks for one of them again would
//! wait for itself.
//!
//! Invariant: the scope is the body, not the thread. It is set while the body is polled and restored after
//! that, also if the poll panics. Spawned tasks do not inherit it.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use crate::error::Locked;
use crate::held::validity::Standing;
use crate::held::{Held, HeldState};

thread_local! {
    static CURRENT: RefCell<Option<Arc<Frame>>> = const { RefCell::new(None) };
}

/// A unit of work, which takes locks while it runs.
pub(crate) trait Keeps: fmt::Debug + Send + Sync {
    /// The locks that it holds now, the latest first.
    fn held(&self) -> Vec<Held>;
}

/// What one body holds, and the body around it.
#[derive(Debug)]
pub(crate) struct Frame {
    holds: Holds,
    outer: Option<Arc<Self>>,
}

#[derive(Debug)]
enum Holds {
    Body(Held),
    Unit(Arc<dyn Keeps>),
}

impl Frame {
    /// A frame inside the body that is being polled now.
    pub(crate) fn new(held: Held) -> Arc<Self> {
        Arc::new(Self { holds: Holds::Body(held), outer: running() })
    }

    /// The same for a unit of work.
    pub(crate) fn of_unit(unit: Arc<dyn Keeps>) -> Arc<Self> {
        Arc::new(Self { holds: Holds::Unit(unit), outer: running() })
    }

    /// Runs `poll` with this frame as the current one.
    pub(crate) fn scoped<T>(self: &Arc<Self>, poll: impl FnOnce() -> T) -> T {
        struct PutBack(Option<Arc<Frame>>);
        impl Drop for PutBack {
            fn drop(&mut self) {
                CURRENT.with_borrow_mut(|current| *current = self.0.take());
            }
        }
        let before = CURRENT.with_borrow_mut(|current| current.replace(Arc::clone(self)));
        let _put_back = PutBack(before);
        poll()
    }
}

/// The lock by which the body that is being polled holds `key` of this store, and the key's name in that
/// lock.
///
/// A lock whose body has ended does not count: a task that was handed a scope may outlive the lock.
pub(crate) fn holder_of(store: usize, key: &str) -> Option<(Arc<HeldState>, Locked)> {
    let holds = |hold: &Arc<HeldState>| {
        let is_over = || hold.standing() == Standing::Closed || hold.guards.are_gone();
        if hold.store_id() != store || is_over() {
            return None;
        }
        let index = hold.leases.iter().position(|lease| &*lease.key == key)?;
        Some((Arc::clone(hold), hold.names.get(index)?.clone()))
    };
    all().find_map(|held| held.holds().find_map(holds))
}

/// The lock of the innermost locked body that is running: one of the attribute, or of
/// [`LockBuilder::run`](crate::LockBuilder::run). `None` outside of any locked body.
///
/// It is for code that is called under a lock and does not get the lease as an argument. It follows calls and
/// awaits, not threads: a spawned task is not part of the body and gets `None`. A [`Guard`](crate::Guard) has
/// no body, so its lock is not found here. In a [`unit`](crate::unit) this is the lock that the unit took
/// last.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::{LockError, Locker, current, store::MemoryStore};
///
/// async fn write() -> u64 {
///     let held = current().expect("it is called under a lock");
///     held.token().get()
/// }
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
/// let locker = Locker::new(MemoryStore::new());
/// assert!(locker.lock("file:a").run(async |_| write().await).await? > 0);
/// assert!(current().is_none());
/// # Ok(()) }
/// ```
#[must_use]
pub fn current() -> Option<Held> {
    all().next()
}

/// Whether the running body, or one around it, holds the lock on `key` and has not lost it.
///
/// `key` is the key as it was written, without a locker's prefix. If two lockers were asked for the same key,
/// it does not matter which of them holds it. See [`current`] for which code is the body.
#[must_use]
pub fn holds(key: &str) -> bool {
    all().any(|held| held.token_of(key).is_some() && held.is_held())
}

/// The locks of the running body and of those around it, innermost first.
pub(crate) fn all() -> impl Iterator<Item = Held> {
    frames().flat_map(|frame| match &frame.holds {
        Holds::Body(held) => vec![held.clone()],
        Holds::Unit(unit) => unit.held(),
    })
}

/// Lets other tasks count as the body that holds a lock, see [`Held::scope`].
#[derive(Clone, Debug)]
pub struct Scope(Held);

impl Held {
    /// The scope of this lock, for a task that works for its body. Code that runs in the scope may enter the
    /// lock again if [`reentrant`](crate::LockBuilder::reentrant) is set, gets the lock from [`current`], and
    /// is refused where the body would be.
    ///
    /// A spawned task does not inherit the scope by itself. Like a [`Held`], a scope does not keep the lock:
    /// once the lock has been given back, code that runs in the scope takes it anew. A guard that has entered
    /// again does keep it.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, LockError, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let locker = Locker::new(MemoryStore::new());
    /// let again = locker.lock("k").reentrant(true);
    /// locker
    ///     .lock("k")
    ///     .run(async |held| {
    ///         let inside = again.clone().try_acquire();
    ///         let task = tokio::spawn(held.scope().run(inside));
    ///         assert!(task.await.expect("it does not panic")?.is_some());
    ///         let outside = tokio::spawn(again.try_acquire());
    ///         assert!(outside.await.expect("it does not panic")?.is_none());
    ///         Ok::<_, LockError>(())
    ///     })
    ///     .await?
    /// # }
    /// ```
    #[must_use]
    pub fn scope(&self) -> Scope {
        Scope(self.clone())
    }
}

impl Scope {
    /// Runs `work` in the scope. If another scope or body runs it, it is inside of that one too.
    pub fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> + use<F> {
        // The first poll decides which bodies are around it. At this point the caller may still be the body
        // that spawns it.
        let mut frame = None;
        let mut work = Box::pin(work);
        std::future::poll_fn(move |cx| {
            let frame = frame.get_or_insert_with(|| Frame::new(self.0.clone()));
            frame.scoped(|| work.as_mut().poll(cx))
        })
    }
}

/// Makes `work` a part of the body that is being polled now, on whichever thread it runs.
pub(crate) fn carried<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let frame = running();
    let mut work = Box::pin(work);
    std::future::poll_fn(move |cx| match &frame {
        Some(frame) => frame.scoped(|| work.as_mut().poll(cx)),
        None => work.as_mut().poll(cx),
    })
}

fn frames() -> impl Iterator<Item = Arc<Frame>> {
    std::iter::successors(running(), |frame| frame.outer.clone())
}

fn running() -> Option<Arc<Frame>> {
    CURRENT.with_borrow(Clone::clone)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::held::validity::{Cleanup, Terms, Validity};
    use crate::held::{Grant, Origin};
    use crate::lease::{FencingToken, Lease, Owner};
    use crate::rt::env::{Env, Machine};
    use crate::store::MemoryStore;
    use crate::store::contract::erased::{ErasedStore, erase};

    fn store() -> Arc<dyn ErasedStore> {
        erase(MemoryStore::new())
    }

    fn frame(store: &Arc<dyn ErasedStore>, key: &str) -> Arc<Frame> {
        let env: Env = Arc::new(Machine::new());
        let (now, ttl) = (env.now(), Duration::from_secs(60));
        let term = Validity::granted(Terms { ttl, renews: true, max_hold: None }, now, now, ttl, 1);
        let leases = [Lease::new(key, Owner::random(), ttl)].into();
        let tokens = vec![FencingToken::new(1)];
        let place = std::panic::Location::caller();
        let (store, names) = (Arc::clone(store), vec![Locked::plain(key)]);
        let origin = Origin { store, env, place, names, least: None };
        let grant = Grant { tokens, term, relay: None };
        Frame::new(Held::of(Arc::new(HeldState::new(origin, leases, Cleanup::default(), grant))))
    }

    #[test]
    fn frames_nest_and_end_with_the_poll() {
        let (one, other) = (store(), store());
        let id = |store: &Arc<dyn ErasedStore>| Arc::as_ptr(store).addr();
        frame(&one, "a").scoped(|| {
            frame(&one, "b").scoped(|| {
                assert!(holder_of(id(&one), "a").is_some() && holder_of(id(&one), "b").is_some());
                assert!(holder_of(id(&other), "a").is_none());
            });
            assert!(holder_of(id(&one), "b").is_none());
        });
        assert!(holder_of(id(&one), "a").is_none());
    }

    #[test]
    fn a_panic_puts_the_outer_frame_back() {
        let store = store();
        let id = Arc::as_ptr(&store).addr();
        frame(&store, "a").scoped(|| {
            let inner = frame(&store, "b");
            let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                inner.scoped(|| panic!("in the body"))
            }));
            assert!(panicked.is_err());
            assert!(holder_of(id, "a").is_some() && holder_of(id, "b").is_none());
        });
    }
}

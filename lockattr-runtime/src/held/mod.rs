//! A held lock: the handle for the code that runs under it.
//!
//! Invariant: a handle does not keep its locks, and reports "held" only while each of them is held.

pub(crate) mod cleanup;
mod guards;
mod state;
pub(crate) mod validity;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub(crate) use self::state::IsKept;
pub(crate) use self::state::{Grant, HandoffBudget, HeldState, Origin};
use self::validity::Standing;
use crate::error::{LockError, Locked, LossCause};
use crate::lease::FencingToken;

/// A handle on a held lock, for the code that runs under it.
///
/// It is owned, cheap to clone, and may go to other tasks. It does not keep the lock: when the guard or the
/// body has ended, the handle reports that the lock is no longer held.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// # use lockattr::{Locker, LockError, store::MemoryStore};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
/// let locker = Locker::new(MemoryStore::new());
/// let written = locker
///     .lock("report")
///     .run(async |held| {
///         held.check()?; // before a step that must not be done twice
///         Ok::<_, LockError>(held.token().get())
///     })
///     .await??;
/// assert!(written > 0);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Held {
    hold: Arc<HeldState>,
    /// The outer locks that have some of the keys, if the body entered only those again.
    around: Option<Arc<[Arc<HeldState>]>>,
}

impl Held {
    /// A handle on one lock.
    pub(crate) fn of(hold: Arc<HeldState>) -> Self {
        Self { hold, around: None }
    }

    /// A handle on `hold` and on the locks `around` it, if there are any.
    pub(crate) fn of_all(
        hold: Arc<HeldState>,
        around: impl ExactSizeIterator<Item = Arc<HeldState>>,
    ) -> Self {
        Self { hold, around: (around.len() > 0).then(|| around.collect()) }
    }

    /// The locks that this handle stands for, nearly always one.
    pub(crate) fn holds(&self) -> impl Iterator<Item = &Arc<HeldState>> {
        std::iter::once(&self.hold).chain(self.around.iter().flat_map(|around| around.iter()))
    }

    /// The fencing token. For several keys it is the largest of their tokens, which may be ahead of the next
    /// tokens of the other keys. So if a resource is protected by one of the keys, give it the token of that
    /// key, from [`Held::token_of`].
    #[must_use]
    pub fn token(&self) -> FencingToken {
        let tokens = self.holds().flat_map(|hold| hold.tokens.iter().copied());
        tokens.max().unwrap_or(FencingToken::new(0))
    }

    /// The fencing token of one of the keys, as the caller wrote it; `None` for a key that is not among them.
    #[must_use]
    pub fn token_of(&self, key: &str) -> Option<FencingToken> {
        self.holds().find_map(|hold| {
            let index = hold.names.iter().position(|name| name.key() == key)?;
            hold.tokens.get(index).copied()
        })
    }

    /// What is locked. For several keys, the first in byte order.
    #[must_use]
    pub fn locked(&self) -> &Locked {
        first(self.holds()).unwrap_or_else(|| self.hold.locked())
    }

    /// The key, as the caller wrote it. For several keys, the first in byte order.
    #[must_use]
    pub fn key(&self) -> &str {
        self.locked().key()
    }

    /// All keys, in byte order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.names().map(Locked::key)
    }

    /// What is locked, in the byte order of the keys.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Locked> {
        let mut names: Vec<_> = self.holds().flat_map(|hold| &hold.names).collect();
        if self.around.is_some() {
            names.sort_by_key(|name| name.key());
        }
        names.into_iter()
    }

    /// How long the lock stays valid without a renewal; zero once it is lost or given back.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        if !self.is_held() {
            return Duration::ZERO;
        }
        let left = |hold: &Arc<HeldState>| hold.env.now().until(hold.step(|term| term.stop_at()));
        self.holds().map(left).min().unwrap_or_default()
    }

    /// Whether the lock is held: by this machine's clock, without asking the store.
    ///
    /// The process may be paused between this answer and your next step. Only a resource that checks the
    /// [fencing token](Held::token), or a transaction that pins the lock, is safe from that.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.holds().all(|hold| hold.standing_for_body() == Standing::Held)
    }

    /// Like [`Held::is_held`], for use with `?` in loops and before steps that must not be done twice.
    ///
    /// # Errors
    ///
    /// [`LockError::Lost`] once the lock is lost or given back.
    pub fn check(&self) -> Result<(), LockError> {
        self.holds().try_for_each(|hold| match hold.standing_for_body() {
            Standing::Held => Ok(()),
            Standing::Lost(cause) => Err(hold.lost_error(cause)),
            Standing::Closed => Err(hold.lost_error(LossCause::GivenBack)),
        })
    }

    /// Waits until the lock is lost or given back.
    pub async fn lost(&self) {
        loop {
            let mut ended: Vec<_> = self.holds().map(|hold| Box::pin(hold.ended.notified())).collect();
            if !self.is_held() {
                return;
            }
            let mut any =
                |cx: &mut Context<'_>| ended.iter_mut().any(|ended| ended.as_mut().poll(cx).is_ready());
            poll_fn(|cx| if any(cx) { Poll::Ready(()) } else { Poll::Pending }).await;
        }
    }
}

/// The first key, in byte order, of all that these locks hold.
pub(crate) fn first<'a>(holds: impl Iterator<Item = &'a Arc<HeldState>>) -> Option<&'a Locked> {
    holds.map(|hold| hold.locked()).min_by_key(|locked| locked.key())
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held").field("locked", self.locked()).field("token", &self.token()).finish()
    }
}

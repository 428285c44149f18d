//! An in-process resource that rejects stale fencing tokens.
//!
//! Invariant: the value is only accessible with a token at least as large as any that the gate has seen.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::lease::FencingToken;

/// Protects an in-process value from stale lock holders by checking fencing tokens.
///
/// Use it for a cache, file handle or device client that is written under a lock. Once a newer holder has
/// accessed the value, a stalled holder that lost its lock is rejected. An external resource must perform the
/// same check itself, atomically with the write.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// # use lockattr::{FenceGate, Locker, LockError, store::MemoryStore};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
/// let locker = Locker::new(MemoryStore::new());
/// let balance = FenceGate::new(100);
///
/// let stale = locker.lock("account:7").run(async |held| held.token()).await?;
/// locker
///     .lock("account:7")
///     .run(async |held| balance.enter(held.token(), |cents| *cents -= 30))
///     .await?
///     .expect("the token is current");
///
/// let refused = balance.enter(stale, |cents| *cents = 0).unwrap_err();
/// assert!(refused.newest() > refused.token());
/// assert_eq!(balance.into_inner(), 70);
/// # Ok(()) }
/// ```
pub struct FenceGate<T>(Mutex<GateState<T>>);

struct GateState<T> {
    newest: Option<FencingToken>,
    value: T,
}

impl<T> FenceGate<T> {
    /// Creates a gate that has not seen a token yet.
    pub const fn new(value: T) -> Self {
        Self(Mutex::new(GateState { newest: None, value }))
    }

    /// Creates a gate that has already seen `newest`. Use it to restore a value that was saved with its last
    /// token.
    pub const fn since(newest: FencingToken, value: T) -> Self {
        Self(Mutex::new(GateState { newest: Some(newest), value }))
    }

    /// Runs `work` on the value and records `token`. The same token may be used repeatedly.
    ///
    /// Other callers block while `work` runs, so keep it short. If it panics, its partial changes remain.
    ///
    /// # Errors
    ///
    /// Returns [`StaleToken`] without running `work` if the gate has seen a larger token.
    pub fn enter<R>(&self, token: FencingToken, work: impl FnOnce(&mut T) -> R) -> Result<R, StaleToken> {
        let mut state = self.state();
        if let Some(newest) = state.newest.filter(|newest| token < *newest) {
            return Err(StaleToken { token, newest });
        }
        state.newest = Some(token);
        Ok(work(&mut state.value))
    }

    /// Returns the largest token seen so far, if any.
    pub fn newest(&self) -> Option<FencingToken> {
        self.state().newest
    }

    /// Consumes the gate and returns the value.
    pub fn into_inner(self) -> T {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner).value
    }

    fn state(&self) -> MutexGuard<'_, GateState<T>> {
        // Poisoning is harmless: the token is recorded before the work starts, so a panic leaves the gate consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> fmt::Debug for FenceGate<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FenceGate").field("newest", &self.newest()).finish_non_exhaustive()
    }
}

/// The error returned by [`FenceGate::enter`] if the gate has already seen a larger token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "fencing token {token} is stale: a newer holder has used {newest}; the lock was lost, so abort this work"
)]
pub struct StaleToken {
    token: FencingToken,
    newest: FencingToken,
}

impl StaleToken {
    /// Returns the rejected token.
    #[must_use]
    pub const fn token(&self) -> FencingToken {
        self.token
    }

    /// Returns the largest token that the gate had seen.
    #[must_use]
    pub const fn newest(&self) -> FencingToken {
        self.newest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_smaller_token_is_rejected_and_an_equal_one_is_accepted() {
        let gate = FenceGate::new(0);
        let token = FencingToken::new;
        assert_eq!(gate.newest(), None);
        for (number, value) in [(5, 1), (5, 2), (7, 3)] {
            assert!(gate.enter(token(number), |held| *held = value).is_ok());
        }
        let rejected = gate.enter(token(6), |held| *held = 9).expect_err("7 has been there");
        assert_eq!((rejected.token(), rejected.newest()), (token(6), token(7)));
        assert_eq!(gate.into_inner(), 3);
        assert!(FenceGate::since(token(7), 0).enter(token(6), |_| ()).is_err());
    }

    #[test]
    fn the_token_is_recorded_even_if_the_work_panics() {
        let gate = FenceGate::new(0);
        let work = || gate.enter(FencingToken::new(2), |_| panic!("in the work"));
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).is_err());
        assert!(gate.enter(FencingToken::new(1), |_| ()).is_err());
        assert!(gate.enter(FencingToken::new(2), |_| ()).is_ok());
    }
}

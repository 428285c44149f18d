//! A locker that connects at its first use.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::Locker;
use crate::error::{LockError, Locked, Step, StoreError};
use crate::lock::state::retry::Backoff;
use crate::options::Wait;
use crate::rt::future::run_until_cancelled;
use crate::store::connect::lazy::LazyStore;
use crate::time::Moment;

/// How long a call awaits a connection attempt even if its `wait` is shorter.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A rejected login is retried, as by a connected locker, because its password may be in the middle of a rotation.
const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Locker {
    /// Like [`connect`](Self::connect), but connects at the first use, so that a service can start during an
    /// outage.
    ///
    /// Until then, each call tries to connect within its `wait`, and fails with [`LockError::Store`]. It waits
    /// at least five seconds for a server that does not respond. The audit runs in the background.
    /// [`check_ready`](Self::check_ready) connects too, and shows mistakes such as a wrong password.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), lockattr::LockError> {
    /// let locker = lockattr::Locker::connect_lazy("memory:")?;
    /// locker.check_ready().await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Setup`] if the URL is invalid, or the store's Cargo feature is disabled.
    pub fn connect_lazy(url: &str) -> Result<Self, LockError> {
        let store = LazyStore::new(url)?;
        let locker = Self::in_this_process(Arc::new(Arc::clone(&store)));
        let inner = Arc::downgrade(&locker.inner);
        store.on_open.get_or_init(|| {
            Box::new(move |store, elapsed| {
                if let Some(inner) = inner.upgrade() {
                    inner.finish_opening(store, elapsed, true);
                }
            })
        });
        Ok(locker)
    }

    /// Opens a lazy store for a call that began at `started`, unless a shutdown rejects the call first. `report` gets
    /// each permanent error that is retried.
    pub(in crate::lock) async fn open_store_for_call(
        &self,
        name: &Locked,
        wait: Wait,
        started: Moment,
        is_rejected: impl Fn() -> bool,
        report: impl Fn(LockError),
    ) -> Result<(), LockError> {
        if self.inner.env.is_forked() {
            return Err(LockError::Forked { locked: name.clone() });
        }
        let mut opening = pin!(self.retry_opening(name, started, started + wait.limit(), report));
        loop {
            let closed = pin!(self.inner.closed.notified());
            if is_rejected() {
                return Err(LockError::ShuttingDown { locked: name.clone() });
            }
            if let Some(result) = run_until_cancelled(closed, &mut opening).await {
                return result;
            }
        }
    }

    async fn retry_opening(
        &self,
        name: &Locked,
        started: Moment,
        deadline: Moment,
        report: impl Fn(LockError),
    ) -> Result<(), LockError> {
        let env = &self.inner.env;
        let store = &self.inner.store;
        let mut backoff = Backoff::new(started, deadline);
        while let Some(attempt) = store.open_if_lazy() {
            let limit = env.now().until(deadline).max(MIN_CONNECT_TIMEOUT);
            let source = match self.inner.with_timeout(limit, attempt).await {
                Some(Err(LockError::Store { source, .. })) => source,
                Some(result) => return result,
                None => Arc::new(StoreError::refused(format!("no connection within {limit:.0?}"))),
            };

            let now = env.now();
            let retry_at = if source.is_retryable() || source.is_lasting() {
                backoff.next_retry_at(&source, now, env.random())
            } else {
                (now < deadline).then(|| deadline.min(now + LOGIN_RETRY_DELAY))
            };

            let retryable = source.is_retryable();
            let error = LockError::Store {
                locked: name.clone(),
                step: Step::Acquire,
                store: store.name(),
                retryable,
                source,
            };
            let Some(at) = retry_at else { return Err(error) };
            if !retryable {
                report(error);
            }

            env.sleep_until(at).await;
        }

        Ok(())
    }
}

//! Limits the acquisitions and releases in flight while renewals are slow.
//!
//! If a store serves all requests from one queue, a flood of acquisitions and releases would make every renewal time
//! out.
//!
//! Invariant: while renewals are prompt, requests pass untouched.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::error::StoreError;
use crate::lock::state::limiter::{AdaptiveLimiter, RequestLoadAndDeadlines};
use crate::messages::OVERLOADED;
use crate::rt::env::Env;
use crate::rt::future::{BoxFuture, wait_for_either};
use crate::time::Moment;

/// The concurrency limit is kept low enough for latency to stay below this, because renewals have the same latency. A
/// network that is slower than this even without load gets a higher bound.
const MAX_TARGET_LATENCY: Duration = Duration::from_millis(250);
const NEVER_ENABLED: u64 = 0;

type StoreFuture<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

#[derive(Default)]
pub(crate) struct Backpressure {
    /// Until when requests are held back, as a `Moment` in nanoseconds. `NEVER_ENABLED` if they never were.
    enabled_until: AtomicU64,
    limiter: AdaptiveLimiter,
}

impl Backpressure {
    pub(crate) fn enable_until(&self, until: Moment) {
        self.enabled_until.fetch_max(until.as_nanos(), Ordering::Relaxed);
    }

    fn is_enabled(&self, env: &Env) -> bool {
        let until = self.enabled_until.load(Ordering::Relaxed);
        until != NEVER_ENABLED && env.now().as_nanos() < until
    }

    /// While backpressure is enabled, delays a request until the concurrency limit has room for it. If that takes more
    /// than half of `timeout`, the request fails without being sent. `start` gets the delay.
    pub(crate) fn limit_request<'a, T: 'a>(
        &'a self,
        env: &'a Env,
        timeout: Duration,
        start: impl FnOnce(Duration) -> StoreFuture<'a, T> + Send + 'a,
    ) -> StoreFuture<'a, T> {
        if !self.is_enabled(env) {
            return start(Duration::ZERO);
        }

        Box::pin(async move {
            let arrived = env.now();
            let deadline = env.now() + timeout / 2;
            let mut slot = self.limiter.start_or_enqueue(
                env,
                RequestLoadAndDeadlines { keys: 1, renewal_rate: 0, deadline, timeout: MAX_TARGET_LATENCY },
            );
            if let Some(ready) = slot.ready.clone() {
                wait_for_either(env.sleep_until(deadline), pin!(ready.notified())).await;
                if !slot.try_start(timeout / 2) {
                    return Err(StoreError::refused(format!(
                        "{OVERLOADED} or blocked, so the request was not sent; check the \
                         store, or limit how many tasks use locks at once"
                    ))
                    .for_all_keys());
                }
            }

            let sent = env.now();
            start(sent.since(arrived))
                .await
                .inspect(|_| slot.extend_timeout_for_base_latency().record_success(sent, env.now()))
        })
    }
}

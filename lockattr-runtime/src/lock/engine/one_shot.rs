//! Sends the requests that belong to no held lock: those of tickets, operators, audits and readiness checks.

use std::time::Duration;

use super::inner::LockerInner;
use crate::error::StoreError;
use crate::lock::state::retry::Backoff;
use crate::rt::future::BoxFuture;

/// With their default settings, built-in stores give up sooner, with a more specific error.
pub(crate) const ADMIN_TIMEOUT: Duration = Duration::from_secs(60);

/// When a failed request is repeated. One that throttling has rejected always is, for a few seconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// For a write that must not be repeated after an unknown outcome.
    Never,
    /// For a read, which may be the first to find that the server has closed the connection.
    Once,
    /// For an idempotent write to a lease. Each try gets the whole timeout, and yields to slow renewals.
    UntilTimeout,
}

impl LockerInner {
    pub(crate) async fn send_one_shot<'a, T>(
        &self,
        mut retry: Retry,
        timeout: Duration,
        request: impl Fn() -> BoxFuture<'a, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let env = &self.env;
        let started = self.env.now();
        let persists = retry == Retry::UntilTimeout;
        let deadline = started + timeout;
        let mut is_in_doubt = false;
        let mut backoff = Backoff::new(started, if persists { deadline } else { started });
        let mut earlier_failure = String::new();

        loop {
            let response = if persists {
                let request = request();
                self.with_timeout(timeout, self.backpressure.limit_request(env, timeout, |_| request)).await
            } else {
                self.with_timeout(env.now().until(deadline), request()).await
            };
            let error = match response {
                Some(Ok(response)) => return Ok(response),
                Some(Err(error)) => error.unknown_if(is_in_doubt),
                None => {
                    return Err(StoreError::unknown(format!(
                        "no response within {timeout:.0?}{earlier_failure}"
                    )));
                }
            };

            earlier_failure = format!(", after an earlier try had failed: {}", error.cause_message());
            is_in_doubt = persists && error.is_unknown();
            if retry == Retry::Once && error.is_retryable() && error.retry_after().is_none() {
                retry = Retry::Never;
                continue;
            }

            let is_safe = retry != Retry::Never || !error.is_unknown();
            match backoff.next_retry_at(&error, env.now(), env.random()) {
                Some(at) if is_safe && (persists || at < deadline) && env.start_executor().is_ok() => {
                    env.sleep_until(at).await;
                }
                _ => return Err(error),
            }
        }
    }
}

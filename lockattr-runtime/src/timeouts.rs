//! How long a locker waits for a store. A store derives its own timeouts from these.

use std::time::Duration;

/// An acquisition's attempt gets at least this long, so a store that fails sooner can report its own cause.
pub(crate) const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest usual timeout of an attempt or a release. Only a store with a high latency, or with a request for each key,
/// gets more.
pub(crate) const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of an attempt if the store is responding to other requests, or if the caller does not wait.
pub(crate) fn max_attempt_timeout(ttl: Duration) -> Duration {
    (ttl / 6).clamp(MIN_ATTEMPT_TIMEOUT, MAX_REQUEST_TIMEOUT)
}

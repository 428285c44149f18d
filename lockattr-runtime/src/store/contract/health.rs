//! Tracks store outages, and logs once when an outage begins and once when it ends.
//!
//! Invariants: responses are only observed, never changed. An outage ends only when a response shows that the failed
//! capability works again: a store that cannot grant leases may still release them.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::error::{Capability, StoreError};
use crate::lease::{Acquired, AcquiredMany, Released, Renewed};
use crate::rt::sync::Mutex;

/// A request dropped sooner than this does not count as a timeout: its caller may simply have been cancelled.
const PATIENCE: Duration = Duration::from_millis(900);
/// A shorter outage is not logged, because a retry usually succeeds.
const MOMENT: Duration = Duration::from_secs(1);
/// At most one outage is logged per interval. Otherwise a store that fails for only one key would flood the log.
const PAUSE: Duration = Duration::from_secs(60);

/// A store response, as evidence of the store's health.
pub(crate) trait Answer {
    /// Whether the caller enforces its own timeout, and reports it with [`Health::record_timeout`].
    const IS_TIMED: bool = false;

    /// The capability that this response proves to be working.
    fn shows(&self) -> Capability {
        Capability::Respond
    }
}

impl Answer for Released {}

impl Answer for Vec<Released> {}

impl Answer for Renewed {
    /// The timeout is a fraction of the TTL, and may be shorter than [`SILENCE_THRESHOLD`].
    const IS_TIMED: bool = true;

    fn shows(&self) -> Capability {
        if *self == Self::Lost { Capability::Respond } else { Capability::Renew }
    }
}

impl Answer for Acquired {
    fn shows(&self) -> Capability {
        if matches!(self, Self::Granted { .. }) { Capability::Grant } else { Capability::Respond }
    }
}

impl Answer for AcquiredMany {
    fn shows(&self) -> Capability {
        if matches!(self, Self::Granted { .. }) { Capability::Grant } else { Capability::Respond }
    }
}

/// A store's health, as inferred from its responses.
#[derive(Debug)]
pub(crate) struct Health {
    store: &'static str,
    /// Whether there is an outage. Lets requests to a healthy store skip the mutex.
    fails: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// One per [`Capability`]: a store that cannot grant leases may still renew them.
    outages: [Option<Outage>; 3],
    told: Option<Instant>,
}

#[derive(Debug)]
struct Outage {
    since: Instant,
    latest: Instant,
    failures: u32,
    lost: u32,
    is_told: bool,
}

impl Outage {
    fn new(now: Instant) -> Self {
        Self { since: now, latest: now, failures: 0, lost: 0, is_told: false }
    }
}

impl Health {
    pub(crate) fn of(store: &'static str) -> Self {
        Self { store, fails: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Awaits `request` and records its outcome. The request is borrowed because it may be large, and an async function
    /// reserves space twice for a future that it takes by value.
    pub(crate) async fn note<T: Answer>(
        &self,
        request: Pin<&mut impl Future<Output = Result<T, StoreError>>>,
    ) -> Result<T, StoreError> {
        let since = (!T::IS_TIMED).then(Instant::now);
        let mut in_flight = Unanswered { reach: self, since };
        let response = request.await;
        in_flight.since = None;
        match &response {
            Ok(response) if self.fails.load(Ordering::Relaxed) => self.works(response.shows()),
            Ok(_) => {}
            Err(error) => self.failed(error.failed_capability(), &Causes(error)),
        }
        response
    }

    /// Records that a request was abandoned after `waited` without a response.
    pub(crate) fn silent(&self, waited: Duration) {
        self.failed(Capability::Respond, &format_args!("no response within {waited:.1?}"));
    }

    /// The duration of the current outage, if it puts held locks at risk.
    pub(crate) fn fails_for(&self) -> Option<Duration> {
        let state = self.state.lock();
        let outages = state.outages[..Capability::Grant as usize].iter().flatten();
        outages.map(|outage| outage.since.elapsed()).max()
    }

    /// Whether a current outage has been logged.
    pub(crate) fn is_told(&self) -> bool {
        self.fails.load(Ordering::Relaxed)
            && self.state.lock().outages.iter().flatten().any(|outage| outage.is_told)
    }

    /// Counts a lost lock for the message that is logged on recovery.
    pub(crate) fn lost(&self) {
        for outage in self.state.lock().outages.iter_mut().flatten() {
            outage.lost += 1;
        }
    }

    fn failed(&self, capability: Capability, why: &dyn fmt::Display) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let may_log = state.told.is_none_or(|logged_at| logged_at.elapsed() >= PAUSE);
        let outage = &mut state.outages[capability as usize];
        // Discard a stale outage. The store may have recovered unnoticed, because a process that is waiting for a key
        // sees no grants.
        if outage.as_ref().is_some_and(|outage| !outage.is_told && outage.latest.elapsed() >= PAUSE) {
            *outage = None;
        }
        let outage = outage.get_or_insert_with(|| Outage::new(now));
        outage.latest = now;
        outage.failures = outage.failures.saturating_add(1);
        let lasts = outage.since.elapsed();
        if lasts >= MOMENT && may_log && !outage.is_told {
            outage.is_told = true;
            state.told = Some(now);
            warn!(store = self.store, ?lasts, error = %why, "store unavailable, retrying");
        }
        self.fails.store(true, Ordering::Relaxed);
    }

    /// Ends the outages of `capability` and of all lesser capabilities.
    fn works(&self, capability: Capability) {
        let mut state = self.state.lock();
        let ended = state.outages[..=capability as usize].iter_mut().filter_map(Option::take);
        let ended = ended.filter(|outage| outage.is_told).min_by_key(|outage| outage.since);
        self.fails.store(state.outages.iter().any(Option::is_some), Ordering::Relaxed);
        drop(state);
        if let Some(Outage { since, failures, lost, .. }) = ended {
            warn!(store = self.store, after = ?since.elapsed(), failures, lost, "store recovered");
        }
    }
}

/// Guards an in-flight request. Records a timeout if it is dropped after a long wait.
struct Unanswered<'a> {
    reach: &'a Health,
    since: Option<Instant>,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(waited) = self.since.map(|since| since.elapsed()).filter(|waited| *waited >= PATIENCE) {
            self.reach.silent(waited);
        }
    }
}

/// Displays an error and its sources on one line.
pub(crate) struct Causes<'a>(pub(crate) &'a StoreError);

impl fmt::Display for Causes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        let mut next = self.0.source();
        while let Some(error) = next {
            write!(f, ": {error}")?;
            next = error.source();
        }
        Ok(())
    }
}

#[cfg(all(test, feature = "redis"))]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::lease::FencingToken;

    #[tokio::test]
    async fn an_outage_ends_when_that_works_which_failed() {
        async fn goes_on<T: Answer>(health: &Health, response: Result<T, StoreError>) -> bool {
            let _ = health.note(pin!(async { response })).await;
            health.fails.load(Ordering::Relaxed)
        }
        let remaining = Duration::from_secs(1);
        for capability in [Capability::Respond, Capability::Renew, Capability::Grant] {
            let health = Health::of("redis");
            assert!(
                goes_on::<Acquired>(
                    &health,
                    Err(StoreError::refused("no").with_failed_capability(capability))
                )
                .await
            );
            assert_eq!(health.fails_for().is_some(), capability < Capability::Grant);
            // An unresponsive server puts locks at risk, whatever failed before.
            assert!(goes_on::<Acquired>(&health, Err(StoreError::refused("no"))).await);
            assert!(health.fails_for().is_some());
            assert_eq!(goes_on(&health, Ok(Released::Released)).await, capability > Capability::Respond);
            assert_eq!(
                goes_on(&health, Ok(Renewed::Renewed { remaining })).await,
                capability > Capability::Renew
            );
            let token = FencingToken::new(1);
            assert!(!goes_on(&health, Ok(Acquired::Granted { token, remaining })).await);
        }
    }
}

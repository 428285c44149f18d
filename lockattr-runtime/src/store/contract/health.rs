//! Whether a store does what locks need, told in one line when that ends and one when it is back.
//!
//! Invariants: it only watches the answers, and changes none. An outage ends with an answer that shows that what has
//! failed works again: a store that grants nothing may still release.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::error::{Duty, StoreError};
use crate::lease::{Acquired, AcquiredMany, Released, Renewed};
use crate::rt::sync::Mutex;

/// A request that was dropped sooner says nothing about the store: its caller may have gone.
const PATIENCE: Duration = Duration::from_millis(900);
/// A shorter failure is not worth a line: the next attempt succeeds.
const MOMENT: Duration = Duration::from_secs(1);
/// A store that fails for one key and works for others would fill the log, so outages within this time share a line.
const PAUSE: Duration = Duration::from_secs(60);

/// An answer of a store.
pub(crate) trait Answer {
    /// Whether the caller has a time limit for it, and says by [`Health::silent`] when that is over.
    const IS_TIMED: bool = false;

    /// What it shows to work.
    fn shows(&self) -> Duty {
        Duty::Answer
    }
}

impl Answer for Released {}

impl Answer for Vec<Released> {}

impl Answer for Renewed {
    /// The limit is a part of the lease, and may be shorter than [`PATIENCE`].
    const IS_TIMED: bool = true;

    fn shows(&self) -> Duty {
        if *self == Self::Lost { Duty::Answer } else { Duty::Renew }
    }
}

impl Answer for Acquired {
    fn shows(&self) -> Duty {
        if matches!(self, Self::Granted { .. }) { Duty::Grant } else { Duty::Answer }
    }
}

impl Answer for AcquiredMany {
    fn shows(&self) -> Duty {
        if matches!(self, Self::Granted { .. }) { Duty::Grant } else { Duty::Answer }
    }
}

/// What is known of a store from its answers.
#[derive(Debug)]
pub(crate) struct Health {
    store: &'static str,
    /// Whether there is an outage, so that a request of a store that works takes no mutex.
    fails: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// One for each [`Duty`]: a store that grants nothing may go on renewing.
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

    /// Waits for `request`, and notes whether the store answered. The request stays where it is: it may be large, and a
    /// future that takes another one as an argument has room for it twice.
    pub(crate) async fn note<T: Answer>(
        &self,
        request: Pin<&mut impl Future<Output = Result<T, StoreError>>>,
    ) -> Result<T, StoreError> {
        let since = (!T::IS_TIMED).then(Instant::now);
        let mut unanswered = Unanswered { reach: self, since };
        let answer = request.await;
        unanswered.since = None;
        match &answer {
            Ok(answer) if self.fails.load(Ordering::Relaxed) => self.works(answer.shows()),
            Ok(_) => {}
            Err(error) => self.failed(error.fails_at(), &Causes(error)),
        }
        answer
    }

    /// A request was given up after `waited`, because the store had not answered.
    pub(crate) fn silent(&self, waited: Duration) {
        self.failed(Duty::Answer, &format_args!("no response within {waited:.1?}"));
    }

    /// For how long the store has failed, if held locks may be lost by that.
    pub(crate) fn fails_for(&self) -> Option<Duration> {
        let state = self.state.lock();
        let outages = state.outages[..Duty::Grant as usize].iter().flatten();
        outages.map(|outage| outage.since.elapsed()).max()
    }

    /// Whether the log says that the store fails.
    pub(crate) fn is_told(&self) -> bool {
        self.fails.load(Ordering::Relaxed)
            && self.state.lock().outages.iter().flatten().any(|outage| outage.is_told)
    }

    /// A lock was lost. The line that ends an outage says how many.
    pub(crate) fn lost(&self) {
        for outage in self.state.lock().outages.iter_mut().flatten() {
            outage.lost += 1;
        }
    }

    fn failed(&self, duty: Duty, why: &dyn fmt::Display) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let may_tell = state.told.is_none_or(|told| told.elapsed() >= PAUSE);
        let outage = &mut state.outages[duty as usize];
        // Nothing may have shown meanwhile that it works again: a process that waits for a key is granted none.
        if outage.as_ref().is_some_and(|outage| !outage.is_told && outage.latest.elapsed() >= PAUSE) {
            *outage = None;
        }
        let outage = outage.get_or_insert_with(|| Outage::new(now));
        outage.latest = now;
        outage.failures = outage.failures.saturating_add(1);
        let lasts = outage.since.elapsed();
        if lasts >= MOMENT && may_tell && !outage.is_told {
            outage.is_told = true;
            state.told = Some(now);
            warn!(store = self.store, ?lasts, error = %why, "store unavailable, retrying");
        }
        self.fails.store(true, Ordering::Relaxed);
    }

    /// An answer has shown that the store does `duty`, and what comes before it.
    fn works(&self, duty: Duty) {
        let mut state = self.state.lock();
        let ended = state.outages[..=duty as usize].iter_mut().filter_map(Option::take);
        let ended = ended.filter(|outage| outage.is_told).min_by_key(|outage| outage.since);
        self.fails.store(state.outages.iter().any(Option::is_some), Ordering::Relaxed);
        drop(state);
        if let Some(Outage { since, failures, lost, .. }) = ended {
            warn!(store = self.store, after = ?since.elapsed(), failures, lost, "store recovered");
        }
    }
}

/// A request on its way. If it is dropped after a long time, the store has not answered.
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

/// An error with its causes on one line.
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
        async fn goes_on<T: Answer>(reach: &Health, answer: Result<T, StoreError>) -> bool {
            let _ = reach.note(pin!(async { answer })).await;
            reach.fails.load(Ordering::Relaxed)
        }
        let remaining = Duration::from_secs(1);
        for duty in [Duty::Answer, Duty::Renew, Duty::Grant] {
            let reach = Health::of("redis");
            assert!(goes_on::<Acquired>(&reach, Err(StoreError::refused("no").failing_at(duty))).await);
            assert_eq!(reach.fails_for().is_some(), duty < Duty::Grant);
            // A server that answers nothing endangers locks, whatever failed before.
            assert!(goes_on::<Acquired>(&reach, Err(StoreError::refused("no"))).await);
            assert!(reach.fails_for().is_some());
            assert_eq!(goes_on(&reach, Ok(Released::Released)).await, duty > Duty::Answer);
            assert_eq!(goes_on(&reach, Ok(Renewed::Renewed { remaining })).await, duty > Duty::Renew);
            let token = FencingToken::new(1);
            assert!(!goes_on(&reach, Ok(Acquired::Granted { token, remaining })).await);
        }
    }
}

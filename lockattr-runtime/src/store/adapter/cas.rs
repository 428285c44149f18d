//! Steps on records that a store reads and replaces. The store reads a record with its time, `rules::ops` decides, and the
//! store writes the result if the record has not changed since.
//!
//! Invariant: a step that another request overtook has done nothing. A grant counts from the reading, so a late write
//! gives less time than the answer said, never more.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use crate::error::StoreError;
use crate::lease::{Acquired, AcquiredMany, Lease, Mode, Released, Renewed};
use crate::rt::future::until;
use crate::rt::keeper::Keeper;
use crate::rt::sync::Mutex;
use crate::store::contract::{Store, store};
use crate::store::dispatch;
use crate::store::rules::clock::Reading;
use crate::store::rules::entry::Entry;
use crate::store::rules::group;
use crate::store::rules::ops::{
    self, Acquire, News, Release, Relies, Renew, Request, WaitBeside, WaitForTurn,
};
use crate::time::Moment;

/// How often a step may start again. Each time it is overtaken, another request has succeeded.
pub(crate) const ROUNDS: usize = 64;

/// How often to try to mark that a writer waits. The answer to its request is already known, and is delayed meanwhile.
const MARK_ROUNDS: usize = 2;

/// How long a request stands in a line before it begins another. An attempt to acquire takes a second or more.
const PATIENCE: Duration = Duration::from_millis(250);

/// Lines for this process's requests to join a group, each for a key and a few others. If many requests read a record
/// at once, only one of them could replace it.
///
/// A line only saves repetitions, so nothing depends on it. The request at its head may be one that its caller has stopped
/// to poll and not dropped. Those behind it then begin a new line.
#[derive(Debug, Default)]
pub(crate) struct Lines([Mutex<Arc<Line>>; 32]);

type Line = tokio::sync::Mutex<()>;

impl Lines {
    /// `None` if there is no timer, without which the wait might not end.
    async fn turn(&self, key: &str) -> Option<OwnedMutexGuard<()>> {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let place = &self.0[usize::try_from(hasher.finish() % 32).unwrap_or_default()];
        let current = || place.lock();
        loop {
            let line = Arc::clone(&current());
            if let Ok(turn) = Arc::clone(&line).try_lock_owned() {
                return Some(turn);
            }
            let keeper = Keeper::get().ok()?;
            let over = pin!(keeper.sleep_until(Moment::now() + PATIENCE));
            if let Some(turn) = until(over, pin!(Arc::clone(&line).lock_owned())).await {
                return Some(turn);
            }
            let mut current = current();
            if Arc::ptr_eq(&current, &line) {
                *current = Arc::default();
            }
        }
    }
}

/// A record as it was read.
#[derive(Clone, Debug)]
pub(crate) struct Seen<V> {
    pub(crate) record: Entry,
    /// By this the store knows whether the record has changed since.
    pub(crate) version: V,
    /// The store's time after the reading.
    pub(crate) at: Reading,
}

/// A grant in one request; or the record, if the store knows it, that did not allow that.
pub(crate) type Taken<V> = Result<Acquired, Option<Seen<V>>>;

/// What became of an attempt to replace a record.
#[derive(Debug)]
pub(crate) enum Replaced {
    Done,
    /// Another request has changed the record first.
    Overtaken,
    /// A transaction of the application pins the record. The error is for requests that cannot be answered without it.
    Pinned(StoreError),
}

/// What a store must provide.
///
/// The last three methods are the usual cases of their verbs, in one request instead of two. A store without them
/// answers that nothing was done. A store that has them does exactly what `rules::ops` would do.
pub(crate) trait Records: Sync {
    type Version: Send + Sync;

    /// The windows of `once_per` have whole units of this. Processes of the first version cut them so.
    const WINDOW: Duration = Duration::from_nanos(1);

    fn lines(&self) -> &Lines;

    fn read(&self, key: &str) -> impl Future<Output = Result<Seen<Self::Version>, StoreError>> + Send;

    /// Puts `after` in the place of the record if it is still the one that was `seen`, and tells `news`.
    fn replace(
        &self,
        key: &str,
        seen: &Seen<Self::Version>,
        after: &Entry,
        news: Option<&News>,
    ) -> impl Future<Output = Result<Replaced, StoreError>> + Send;

    /// Whether the record has to be written though the answer changes nothing in it, because the store cannot know what
    /// the answer relies on.
    fn must_write(&self, _key: &str, _seen: &Seen<Self::Version>, _relies: Relies) -> bool {
        false
    }

    /// Grants a key that was given back or never used to an owner that has not had it.
    fn take(&self, _lease: &Lease) -> impl Future<Output = Result<Taken<Self::Version>, StoreError>> + Send {
        async { Ok(Err(None)) }
    }

    /// Moves the expiry of a live lease, and returns how long it lasts.
    fn prolong(&self, _lease: &Lease) -> impl Future<Output = Result<Option<Duration>, StoreError>> + Send {
        async { Ok(None) }
    }

    /// Ends a lease. Returns `None` if the outcome has to be read from the record.
    fn give_back(&self, _lease: &Lease) -> impl Future<Output = Result<Option<Released>, StoreError>> + Send {
        async { Ok(None) }
    }
}

/// Does what `request` asks for, and begins with the record as it was seen, if it was.
async fn run<S: Records, R: Request>(
    records: &S,
    rounds: usize,
    key: &str,
    request: R,
    mut first: Option<Seen<S::Version>>,
) -> Result<R::Answer, StoreError> {
    for _ in 0..rounds {
        let seen = match first.take() {
            Some(seen) => seen,
            None => records.read(key).await?,
        };
        let mut after = seen.record.clone();
        let (answer, news) = ops::step(&mut after, request, seen.at)?;
        if after == seen.record && !records.must_write(key, &seen, R::relies(&answer)) {
            return Ok(answer);
        }
        match records.replace(key, &seen, &after, news.as_ref()).await? {
            Replaced::Done => return Ok(answer),
            Replaced::Overtaken => {}
            Replaced::Pinned(error) => return request.while_pinned(&seen.record).ok_or(error),
        }
    }
    Err(overtaken())
}

pub(crate) fn overtaken() -> StoreError {
    StoreError::refused("too many concurrent updates to the record; retry later")
}

/// Does what `request` asks for.
pub(crate) async fn step<R: Request>(
    records: &impl Records,
    key: &str,
    request: R,
) -> Result<R::Answer, StoreError> {
    run(records, ROUNDS, key, request, None).await
}

pub(crate) async fn acquire<S: Records>(records: &S, lease: &Lease) -> Result<Acquired, StoreError> {
    if lease.mode != Mode::Exclusive {
        // With a slot it must not wait: the head of the line may be waiting for that slot.
        let turn = records.lines().turn(&lease.key);
        let _turn = if dispatch::has_slot() { None } else { Some(dispatch::wait(turn).await?) };
        return step(records, &lease.key, Acquire(lease)).await;
    }
    let mut seen = None;
    if lease.once_per.is_none() && lease.token_floor.is_none() {
        match records.take(lease).await? {
            Ok(granted) => return Ok(granted),
            Err(found) => seen = found,
        }
    }
    run(records, ROUNDS, &lease.key, Acquire(&in_whole_units::<S>(lease)), seen).await
}

/// `lease`, with its window truncated to the store's resolution.
fn in_whole_units<S: Records>(lease: &Lease) -> Lease {
    let unit = S::WINDOW.as_nanos();
    let once_per = lease.once_per.map(|window| {
        let excess = u64::try_from(window.as_nanos() % unit).unwrap_or_default();
        window.saturating_sub(Duration::from_nanos(excess))
    });
    Lease { once_per, ..lease.clone() }
}

pub(crate) async fn renew(records: &impl Records, lease: &Lease) -> Result<Renewed, StoreError> {
    if lease.mode == Mode::Exclusive
        && lease.token_floor.is_none()
        && let Some(remaining) = records.prolong(lease).await?
    {
        return Ok(Renewed::Renewed { remaining });
    }
    step(records, &lease.key, Renew(lease)).await
}

pub(crate) async fn release<S: Records>(
    records: &S,
    lease: &Lease,
    keep: Option<Duration>,
) -> Result<Released, StoreError> {
    if lease.mode == Mode::Exclusive
        && keep.is_none()
        && !lease.is_unused
        && let Some(released) = records.give_back(lease).await?
    {
        return Ok(released);
    }
    let unused = lease.is_unused.then(|| in_whole_units::<S>(lease));
    step(records, &lease.key, Release(unused.as_ref().unwrap_or(lease), keep)).await
}

/// If a group keeps `leases` waiting at the key number `refused`, it lets nobody in for a while, and neither do the
/// groups of the keys before it.
///
/// If this fails, the next attempt repeats it: the answer to the current one is already known.
pub(crate) async fn wait_for_turns(records: &impl Records, leases: &[Lease], refused: usize) {
    let lease = &leases[refused];
    if lease.waits.is_zero() || lease.mode != Mode::Exclusive {
        return;
    }
    if !matches!(run(records, MARK_ROUNDS, &lease.key, WaitForTurn(lease), None).await, Ok(true)) {
        return;
    }
    for index in group::reserved(leases, refused) {
        run(records, MARK_ROUNDS, &leases[index].key, WaitBeside(lease.waits), None).await.ok();
    }
}

/// Takes several keys, for a `store` that cannot do it in one step.
pub(crate) async fn acquire_one_by_one(
    store: &impl Store,
    records: &impl Records,
    leases: &[Lease],
) -> Result<AcquiredMany, StoreError> {
    let answer = store::acquire_one_by_one(store, leases).await?;
    if let AcquiredMany::Taken { index, .. } = answer {
        wait_for_turns(records, leases, index).await;
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    #[tokio::test]
    async fn a_request_that_nobody_polls_does_not_hold_up_others() {
        let lines = Lines::default();
        let first = lines.turn("k").await;
        let mut second = pin!(lines.turn("k"));
        assert!(poll_fn(|cx| Poll::Ready(second.as_mut().poll(cx).is_pending())).await);
        // Now it is the second's turn.
        drop(first);
        let third = tokio::time::timeout(Duration::from_secs(60), lines.turn("k")).await;
        assert!(third.is_ok(), "no turn comes");
    }
}

//! The trait every store implements.

use std::future::Future;
use std::time::Duration;

use super::{Audit, WaitlistRequest, WaitlistStatus, Watch};
use crate::error::StoreError;
use crate::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Record, Released, Renewed, Reopened, Waiting,
};

/// A place that keeps leases.
///
/// Every verb is one atomic step on the store's own clock, and safe to send twice for the same owner. It depends on its
/// arguments alone: the store object keeps no state between calls. Implementors write plain `async fn`s. A verb fails
/// in one of two ways, see [`StoreError`]. "Held by another" is an answer, never an error.
///
/// A verb must not block its thread, on which locks may have to be renewed. The core drops its future when the caller is
/// gone, and when there was no answer for a sixth of the ttl, at most five seconds. What the future has sent by then may
/// still arrive.
///
/// The store's clock may go one per cent too fast or too slow. It may be behind the true time, but a lease ends early by as
/// much as that lag shrinks meanwhile. The core allows for one per cent of the ttl and two milliseconds.
///
/// If the store only reads and replaces bytes, implement [`Cells`](crate::store::Cells) instead.
///
/// Later abilities come as methods whose defaults do no harm, so a store that is complete now stays so.
///
/// The public suite `conformance`, with the feature `testing`, checks all of this. Run it for every store.
pub trait Store: Send + Sync + 'static {
    /// The store's name in errors, spans and metrics: one lower-case word.
    fn name(&self) -> &'static str;

    /// The prefix of all keys, unless the locker sets another. Empty by default.
    fn default_prefix(&self) -> &'static str {
        ""
    }

    /// The ttls that the store can keep. A shorter ttl is refused, a longer one is cut to the maximum.
    fn ttl_range(&self) -> TtlRange {
        TtlRange::default()
    }

    /// Whether the store supports `feature`. If it does not, the core refuses requests that need it, and never takes a
    /// weaker lock instead.
    ///
    /// Name the features that the store has, and answer `false` to all others:
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// use lockattr::store::Feature;
    ///
    /// fn supports(feature: Feature) -> bool {
    ///     matches!(feature, Feature::OneStep | Feature::TokenFloor)
    /// }
    /// ```
    fn supports(&self, feature: Feature) -> bool;

    /// Whether the store honours [`Lease::window_offset`]. By default it does not, and the core refuses requests that have
    /// an offset.
    fn offsets_windows(&self) -> bool {
        false
    }

    /// How long lockers keep the record of a key that nobody uses, unless [`Locker::retention`](crate::Locker::retention) says
    /// otherwise: seven days by default.
    fn retention(&self) -> Duration {
        Duration::from_hours(7 * 24)
    }

    /// Takes the key if it is free.
    ///
    /// The store decides in this order:
    /// 1. This owner holds a live lease of the key: the answer is the same token and the time left. The lease is not
    ///    extended.
    /// 2. This owner's lease has expired, or it was the last that had the key before the present owner, or before the key
    ///    was free: [`Acquired::Spent`]. So the record of a held key knows two owners, and that of a free key
    ///    the last.
    /// 3. Another owner holds the key, and its expiry plus this request's lock delay has not passed; or a minimum hold
    ///    keeps the key; or `once_per` forbids the grant: [`Acquired::Taken`].
    /// 4. Otherwise the store grants the key, with `token = max(last + 1, the store's wall clock in µs, token_floor)`.
    ///    This is the first token of the block that the request asks for. The record keeps the last, so that a floor moves
    ///    the whole block. If the last would be 2^53 or more, the store refuses.
    ///
    /// A remaining time above the record's own ttl means that the clock went back. It is cut to one ttl, and written back
    /// so. Otherwise each later request would begin a ttl of its own.
    ///
    /// A [mode](crate::lease::Mode) that shares the key gives each holder a lease of its own, and all of the above
    /// holds for each. An exclusive request sees them as one lease, which lasts as long as the longest. If the holders
    /// share the key in another way than the request asks for, the answer is [`Acquired::OtherMode`]. While an
    /// exclusive request that [waits](crate::lease::Lease::waits) finds the key shared, the store lets no new holder
    /// in, until that request is granted or has not been repeated for a few seconds.
    ///
    /// With [`Lease::remark`] the store can tell people whom it took the key over from, and who has used up a window.
    fn acquire(&self, lease: &Lease) -> impl Future<Output = Result<Acquired, StoreError>> + Send;

    /// Takes the key if it is free, for a caller that waits and will ask again. Otherwise like
    /// [`acquire`](Self::acquire).
    ///
    /// With [`Feature::Queue`], an owner that is answered "taken" gets the last place in the key's queue, or keeps the
    /// place that it has; the answer then says `queued`. The release of the key grants it to the first owner in the
    /// queue in the same step, as if that owner had asked at that moment, and tells the owner's watch with
    /// [`Wake::Granted`](super::Wake::Granted). The store passes over an owner that can no longer be told, or that has not
    /// asked again for as long as its place is kept. [`release`](Self::release) gives up a place.
    ///
    /// Some waiters cannot have a place, for example those that want several keys at once. They must have a chance too,
    /// so while they wait the key is free between two holders.
    ///
    /// By default the same as `acquire`.
    fn join(
        &self,
        lease: &Lease,
        _waiting: Waiting,
    ) -> impl Future<Output = Result<Acquired, StoreError>> + Send {
        self.acquire(lease)
    }

    /// Whether the store implements [`waitlist`](Self::waitlist). `false` by default.
    fn has_waitlist(&self) -> bool {
        false
    }

    /// Reads or updates the advisory queue that orders waiting processes on the SQL stores and MongoDB. It never grants a lock.
    ///
    /// Only built-in stores implement it. A wrapper should forward this method and [`has_waitlist`](Self::has_waitlist);
    /// otherwise its waiters retry in no particular order.
    fn waitlist(
        &self,
        _lease: &Lease,
        _request: WaitlistRequest,
    ) -> impl Future<Output = Result<WaitlistStatus, StoreError>> + Send {
        async { Err(StoreError::refused("the store has no waitlist")) }
    }

    /// Moves the expiry to now plus ttl if this owner holds the key and its lease has not expired. It never moves the
    /// expiry back.
    ///
    /// It honours `token_floor`: the record's token becomes at least the last one of the block that begins there. It never
    /// creates a record.
    fn renew(&self, lease: &Lease) -> impl Future<Output = Result<Renewed, StoreError>> + Send;

    /// Ends this owner's lease. With `keep`, the key stays taken until that long after the grant.
    ///
    /// A kept key has no owner: nobody can renew or release it, and no lock delay is added.
    ///
    /// A lease that has expired is still its owner's while nobody else has had the key: the answer is
    /// [`Released::Released`], the key needs no lock delay any more, and it is not kept. After another grant the answer is
    /// [`Released::NotHeld`].
    ///
    /// If this ends a lease that [is unused](Lease::is_unused), a store that implements [`reopen`](Self::reopen) also
    /// backdates the grant to just before its `once_per` window. That reopens this window and no earlier one.
    fn release(
        &self,
        lease: &Lease,
        keep: Option<Duration>,
    ) -> impl Future<Output = Result<Released, StoreError>> + Send;

    /// Takes all keys or none. By default it takes them one by one in the order given, and if one is refused, releases
    /// them in reverse.
    ///
    /// After an error the owner may hold some of the keys: the caller must release all of them.
    fn acquire_many(
        &self,
        leases: &[Lease],
    ) -> impl Future<Output = Result<AcquiredMany, StoreError>> + Send {
        acquire_one_by_one(self, leases)
    }

    /// Releases all keys, in reverse order. It continues after a failure, and returns the first one.
    fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> impl Future<Output = Result<Vec<Released>, StoreError>> + Send {
        release_one_by_one(self, leases, keep)
    }

    /// Returns the record of a key; `None` if the store has none.
    fn inspect(&self, key: &str) -> impl Future<Output = Result<Option<Record>, StoreError>> + Send;

    /// Returns records that are not free and whose keys begin with `prefix`, in byte order of their keys, starting
    /// after the key `after`. There are at most `limit`; fewer only at the end of the list.
    fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<Record>, StoreError>> + Send;

    /// Ends the lease that has this token, whatever its owner, or the minimum hold that keeps the key. The token grows
    /// by one, and the former owner is spent. That holds for a lease that has expired, too, until the key has another owner
    /// or was released. For a shared key, `token` is the last one given out, and all of its
    /// leases end.
    fn force_release(
        &self,
        key: &str,
        token: FencingToken,
    ) -> impl Future<Output = Result<Forced, StoreError>> + Send;

    /// Forgets when the key was last granted, so that `once_per` allows another grant in the current window.
    ///
    /// The key must be free and `token` must be the record's token, which then grows by one. A delayed duplicate of this
    /// request therefore cannot reopen the window again. Returns [`Reopened::Unsupported`] by default.
    fn reopen(
        &self,
        _key: &str,
        _token: FencingToken,
    ) -> impl Future<Output = Result<Reopened, StoreError>> + Send {
        async { Ok(Reopened::Unsupported) }
    }

    /// Removes at most `limit` records that nobody holds and that have not been used for `retention`. Returns how many.
    fn collect(
        &self,
        retention: Duration,
        limit: usize,
    ) -> impl Future<Output = Result<usize, StoreError>> + Send;

    /// Returns a stream that says when a key may be free; `None` if the store has none. A process needs one stream.
    ///
    /// It is a hint: it may be late, missing or wrong. A store may leave out keys for which this handle has not
    /// answered "taken" to a caller that [waits](Self::join) within the last few seconds.
    ///
    /// Let the stream go on after a broken connection, and send [`Wake::Missed`](super::Wake::Missed) once there is a new one.
    /// It is not opened again after its end: waiters then ask about once a second.
    fn watch(&self) -> Option<Watch> {
        None
    }

    /// Reads the server's configuration, and says what it guarantees.
    fn audit(&self) -> impl Future<Output = Result<Audit, StoreError>> + Send;
}

pub(crate) async fn acquire_one_by_one<S: Store + ?Sized>(
    store: &S,
    leases: &[Lease],
) -> Result<AcquiredMany, StoreError> {
    let mut tokens = Vec::with_capacity(leases.len());
    let mut shortest = Duration::MAX;
    for (index, lease) in leases.iter().enumerate() {
        let refusal = match store.acquire(lease).await? {
            Acquired::Granted { token, remaining } => {
                tokens.push(token);
                shortest = shortest.min(remaining);
                continue;
            }
            Acquired::Taken { remaining, holder, .. } => AcquiredMany::Taken { index, remaining, holder },
            Acquired::OtherMode { mode, holder } => AcquiredMany::OtherMode { index, mode, holder },
            Acquired::Spent => AcquiredMany::Spent { index },
        };
        // An earlier attempt of a spent owner, whose answer was lost, may hold the later keys too.
        let held = if refusal == (AcquiredMany::Spent { index }) {
            leases.to_vec()
        } else {
            leases[..index].iter().map(Lease::unused).collect()
        };
        release_one_by_one(store, &held, None).await?;
        return Ok(refusal);
    }
    Ok(AcquiredMany::Granted { tokens, remaining: shortest })
}

pub(crate) async fn release_one_by_one<S: Store + ?Sized>(
    store: &S,
    leases: &[Lease],
    keep: Option<Duration>,
) -> Result<Vec<Released>, StoreError> {
    let mut answers = Vec::with_capacity(leases.len());
    let mut failure = None;
    for lease in leases.iter().rev() {
        match store.release(lease, keep).await {
            Ok(answer) => answers.push(answer),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    answers.reverse();
    failure.map_or(Ok(answers), Err)
}

/// A capability that a store may lack.
///
/// A store may have been written before a feature was added here, and answer `true` to it. So a later addition to the
/// contract is a method of [`Store`] whose default does no harm, and never a new feature alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Feature {
    /// [`Mode::Shared`](crate::lease::Mode::Shared).
    Shared,
    /// [`Mode::Permits`](crate::lease::Mode::Permits).
    Permits,
    /// `acquire_many` is one atomic step.
    AtomicMany,
    /// `keep` of [`Store::release`]: the store itself keeps a released key.
    Keep,
    /// `once_per`.
    OncePer,
    /// Blocks of tokens.
    TokenBlocks,
    /// `token_floor`.
    TokenFloor,
    /// [`Store::watch`] returns a stream.
    Watch,
    /// `acquire` is one atomic step. If it does not grant, it leaves nothing behind and nothing on its way, so the same
    /// owner may ask again. For a store without this (a [`Quorum`](crate::store::Quorum)), the core draws a new owner for each
    /// attempt, except after an error that is not [unknown](StoreError::is_unknown).
    OneStep,
    /// [`Store::join`] keeps a queue. [`Store::watch`] tells of its grants, and sends [`Wake::Wanted`](super::Wake::Wanted).
    Queue,
}

impl Feature {
    /// What every store can do whose records follow the common rules of `rules::ops`.
    pub(crate) fn is_of_records(self) -> bool {
        matches!(
            self,
            Self::Shared
                | Self::Permits
                | Self::Keep
                | Self::OncePer
                | Self::TokenBlocks
                | Self::TokenFloor
                | Self::OneStep
        )
    }
}

/// The ttls a store can keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TtlRange {
    /// A shorter ttl is refused.
    pub min: Duration,
    /// A longer ttl is cut to this.
    pub max: Duration,
}

impl TtlRange {
    /// From `min` to `max`.
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max }
    }
}

impl Default for TtlRange {
    /// 100 milliseconds to 24 hours, which is also the most that the core allows.
    fn default() -> Self {
        Self::new(Duration::from_millis(100), Duration::from_secs(24 * 60 * 60))
    }
}

//! Stores that break their contract. The checker has to find each of these faults.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use lockattr::FencingToken;
use lockattr::lease::{Mode, Record, RecordState};
use lockattr::store::StoreError;
use lockattr::store::custom::{
    AcquireRequest, Acquired, Feature, Lease, ListRequest, ReleaseRequest, Released, Renewed, Store,
    StoreInfo,
};
use lockattr_runtime::store::StoreExt as _;

type Join = (Arc<str>, FencingToken);

/// The fault of a broken store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Some requests for a held key are granted, with the holder's token.
    GrantsTwice,
    /// Some tokens are smaller than the one before.
    TokensGoBack,
    /// Some releases are acknowledged, but not applied.
    ForgetsReleases,
    /// Renewals are acknowledged, but not applied.
    ForgetsRenewals,
    /// Leases expire after half the time that the store reports.
    EndsEarly,
    /// The lease of a dead holder blocks the key for three seconds too long.
    EndsLate,
    /// Some renewals report a loss although the lease is still held.
    SaysLost,
    /// Some requests are rejected.
    Refuses,
    /// Some requests panic.
    Panics,
    /// An exclusive request is granted while others share the key.
    LetsAnybodyIn,
    /// One holder too many gets a permit.
    CountsWrong,
    /// A key is granted although its `once_per` window is used.
    IgnoresWindows,
    /// The release of an unused lease leaves its window used.
    NeverReopens,
    /// A release starts no minimum hold.
    IgnoresMinHold,
    /// A join right after another gets the next token, as from a combined write, but is missing from the record.
    DropsFollowers,
}

impl Fault {
    pub(crate) const ALL: [(Self, &str); 15] = [
        (Self::GrantsTwice, "grants-twice"),
        (Self::TokensGoBack, "tokens-go-back"),
        (Self::ForgetsReleases, "forgets-releases"),
        (Self::ForgetsRenewals, "forgets-renewals"),
        (Self::EndsEarly, "ends-early"),
        (Self::EndsLate, "ends-late"),
        (Self::SaysLost, "says-lost"),
        (Self::Refuses, "refuses"),
        (Self::Panics, "panics"),
        (Self::LetsAnybodyIn, "lets-anybody-in"),
        (Self::CountsWrong, "counts-wrong"),
        (Self::IgnoresWindows, "ignores-windows"),
        (Self::NeverReopens, "never-reopens"),
        (Self::IgnoresMinHold, "ignores-min-hold"),
        (Self::DropsFollowers, "drops-followers"),
    ];

    pub(crate) fn from_name(name: &str) -> Self {
        let known = Self::ALL.iter().find(|(_, known)| *known == name);
        known.unwrap_or_else(|| panic!("there is no fault `{name}`")).0
    }
}

#[derive(Clone, Debug)]
pub(crate) struct BrokenStore<S> {
    inner: Arc<S>,
    fault: Fault,
    requests: Arc<AtomicU64>,
    /// The key and the token of the last join, unless another has followed it.
    last_join: Arc<Mutex<Option<Join>>>,
}

impl<S: Store> BrokenStore<S> {
    pub(crate) fn new(inner: S, fault: Fault) -> Self {
        Self { inner: Arc::new(inner), fault, requests: Arc::default(), last_join: Arc::default() }
    }

    /// Whether `fault` is injected into this request, which is true for one in `period`.
    fn should_inject(&self, fault: Fault, period: u64) -> bool {
        self.fault == fault && self.requests.fetch_add(1, Ordering::Relaxed) % period == period - 1
    }

    /// `lease` as the fault alters it.
    fn altered_lease(&self, lease: &Lease) -> Lease {
        let mut lease = lease.clone();
        match (self.fault, lease.mode) {
            (Fault::EndsEarly, _) => lease.ttl /= 2,
            (Fault::EndsLate, _) => lease.lock_delay += Duration::from_secs(3),
            (Fault::IgnoresWindows, _) => (lease.once_per, lease.window_offset) = (None, Duration::ZERO),
            (Fault::CountsWrong, Mode::Permits(permits)) => {
                lease.mode = Mode::Permits(permits.saturating_add(1));
            }
            _ => {}
        }
        lease
    }

    /// Whether the store grants `lease` although the key is held.
    async fn grants_despite_holder(&self, lease: &Lease) -> Result<bool, StoreError> {
        if self.fault != Fault::LetsAnybodyIn || lease.mode != Mode::Exclusive {
            return Ok(self.should_inject(Fault::GrantsTwice, 5));
        }
        let record = self.inner.inspect(&lease.key).await?;
        Ok(record.is_some_and(|record| matches!(record.state, RecordState::Shared { .. })))
    }

    fn swap_last_join(&self, new: Option<(Arc<str>, FencingToken)>) -> Option<(Arc<str>, FencingToken)> {
        std::mem::replace(&mut *self.last_join.lock().unwrap_or_else(PoisonError::into_inner), new)
    }

    fn reported_remaining(&self, remaining: Duration) -> Duration {
        if self.fault == Fault::EndsEarly { remaining * 2 } else { remaining }
    }
}

impl<S: Store> Store for BrokenStore<S> {
    lockattr::__forward_store!(inner: inspect collect watch audit administer);

    fn info(&self) -> StoreInfo {
        let mut info = self.inner.info();
        info.name = "broken";
        info
    }

    // Several keys are acquired one by one, so that a fault can hit each.
    fn supports(&self, feature: Feature) -> bool {
        !matches!(feature, Feature::ManyKeys | Feature::AtomicMany | Feature::Waitlist)
            && self.inner.supports(feature)
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let lease = request.lease()?;
        if self.fault == Fault::Refuses && self.requests.fetch_add(1, Ordering::Relaxed) % 40 > 30 {
            return Err(StoreError::refused("the store is broken"));
        }
        assert!(!self.should_inject(Fault::Panics, 50), "the store is broken");

        let drops_followers = self.fault == Fault::DropsFollowers && lease.mode != Mode::Exclusive;
        if drops_followers
            && let Some((_, token)) = self.swap_last_join(None).filter(|(key, _)| *key == lease.key)
        {
            return Ok(Acquired::granted(FencingToken::new(token.get() + 1), lease.ttl));
        }

        Ok(match self.inner.acquire_one(&self.altered_lease(lease)).await? {
            Acquired::Taken { .. } if self.grants_despite_holder(lease).await? => {
                let token =
                    self.inner.inspect(&lease.key).await?.map_or(FencingToken::new(1), |record| record.token);
                Acquired::granted(token, lease.ttl)
            }
            Acquired::Granted { token, remaining, .. } if self.should_inject(Fault::TokensGoBack, 4) => {
                Acquired::granted(FencingToken::new(token.get() - 60_000_000), remaining)
            }
            Acquired::Granted { token, remaining, .. } => {
                self.swap_last_join(drops_followers.then(|| (Arc::clone(&lease.key), token)));
                Acquired::granted(token, self.reported_remaining(remaining))
            }
            response => response,
        })
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        if self.fault == Fault::ForgetsRenewals {
            return Ok(Renewed::Renewed { remaining: lease.ttl });
        }
        Ok(match self.inner.renew(&self.altered_lease(lease)).await? {
            Renewed::Renewed { .. } if self.should_inject(Fault::SaysLost, 3) => Renewed::Lost,
            Renewed::Renewed { remaining } => {
                Renewed::Renewed { remaining: self.reported_remaining(remaining) }
            }
            response => response,
        })
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        let (lease, keep) = (request.lease()?, request.keep);
        if self.should_inject(Fault::ForgetsReleases, 20) {
            // Act as if something still renewed the lease.
            let mut longer = lease.clone();
            longer.ttl *= 3;
            self.inner.renew(&longer).await?;
            return Ok(Released::Released);
        }
        let mut lease = lease.clone();
        lease.is_unused &= self.fault != Fault::NeverReopens;
        self.inner.release_one(&lease, keep.filter(|_| self.fault != Fault::IgnoresMinHold)).await
    }

    async fn list(&self, request: ListRequest<'_>) -> Result<Vec<Record>, StoreError> {
        let records = self.inner.list(request).await?;
        Ok(records.into_iter().filter(|record| record.state != RecordState::Free).collect())
    }
}

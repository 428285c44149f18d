//! The fixture of a case: a store handle, a way to open more, and keys that no other run uses.

use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use super::any::AnyStore;
use super::operation_log::OperationLog;
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Holder, Lease, Owner, RecordState};
use crate::rt::future::BoxFuture;
use crate::store::{Feature, Store, StoreExt as _};
use crate::time::Moment;

/// How long a case waits for something that must happen, beyond the time that it is expected to take.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

type OpenFn<S> = Arc<dyn Fn(String) -> BoxFuture<'static, S> + Send + Sync>;
/// A type-erased case.
type CaseFn = for<'a> fn(&'a Bench<AnyStore>) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

/// The fixture for a conformance test.
pub struct Bench<S> {
    pub(super) store: Arc<S>,
    pub(super) test: &'static str,
    pub(super) prefix: String,
    open: OpenFn<S>,
    storage: &'static str,
}

impl<S> fmt::Debug for Bench<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bench").field("test", &self.test).finish_non_exhaustive()
    }
}

/// Runs one case on a dedicated runtime. If the store violates the rule, panics with the rule, the observed result and
/// the preceding operations.
#[doc(hidden)]
pub fn run<S, W>(
    open: impl Fn(String) -> W + Send + Sync + 'static,
    storage: &'static str,
    test: &'static str,
    case: CaseFn,
) where
    S: Store,
    W: Future<Output = S> + Send + 'static,
{
    run_erased(
        Arc::new(move |storage, steps| {
            let opened = open(storage);
            Box::pin(async { AnyStore::new(opened.await, steps) })
        }),
        storage,
        test,
        case,
    );
}

/// The part of `run` that is compiled once, and not for every store.
fn run_erased(
    open: Arc<dyn Fn(String, OperationLog) -> BoxFuture<'static, AnyStore> + Send + Sync>,
    storage: &'static str,
    test: &'static str,
    case: CaseFn,
) {
    assert!(
        storage.len() <= 60,
        "a test name is used as a storage name, so it must not exceed 60 characters"
    );
    let run = Owner::random().as_uuid().simple().to_string();
    let prefix = super::child::prefix().unwrap_or_else(|| format!("conformance:{}:", &run[..12]));
    let steps = OperationLog::new(&prefix);
    let log = steps.clone();
    let open: OpenFn<AnyStore> = Arc::new(move |storage| open(storage, log.clone()));
    let case = AssertUnwindSafe(|| {
        block_on(async {
            let store = Arc::new(open(storage.to_owned()).await);
            case(&Bench { store, test, prefix, open, storage }).await;
        });
    });
    match catch_unwind(case) {
        Ok(()) => {}
        Err(panic) if steps.is_empty() => resume_unwind(panic),
        Err(panic) => panic!("{}", steps.failure_message(test, &*panic)),
    }
}

/// Runs `work` on a tokio runtime on this thread.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    // Erase the type, or tokio's runtime would be monomorphized for each case.
    let work: Pin<&mut dyn Future<Output = T>> = pin!(work);
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to build a runtime")
        .block_on(work)
}

impl<S: Store> Bench<S> {
    /// Opens another handle on the same storage.
    pub(super) fn new_handle(&self) -> impl Future<Output = S> + Send + use<S> {
        (self.open)(self.storage.to_owned())
    }

    pub(super) fn key(&self, name: &str) -> Arc<str> {
        format!("{}{name}", self.prefix).into()
    }

    /// A lease that does not expire during a case.
    pub(super) fn lease(&self, name: &str) -> Lease {
        let ttl = Duration::from_secs(600).min(self.store.info().ttl_range.max);
        let mut lease = Lease::new(self.key(name), Owner::random(), ttl);
        lease.holder = Arc::new(Holder::new("host", std::process::id(), "conformance"));
        lease
    }

    /// A lease that expires soon, but not before a slow machine can inspect it.
    pub(super) fn short_lease(&self, name: &str) -> Lease {
        let ttl = Duration::from_secs(1).max(self.store.info().ttl_range.min);
        Lease { ttl, ..self.lease(name) }
    }

    /// The TTL of a lease that renewals must keep alive. It survives a stall of three seconds.
    pub(super) fn renewed_ttl(&self) -> Duration {
        (self.short_lease("").ttl * 2).max(Duration::from_secs(6)).min(self.store.info().ttl_range.max)
    }
}

/// The same request by another owner.
pub(super) fn rival(lease: &Lease) -> Lease {
    Lease { owner: Owner::random(), ..lease.clone() }
}

/// Acquires a key, and panics unless it is granted.
pub(super) async fn must_acquire<S: Store>(store: &S, lease: &Lease) -> FencingToken {
    match store.acquire_one(lease).await {
        Ok(Acquired::Granted { token, .. }) => token,
        other => panic!("expected {} to be granted, got {other:?}", lease.key),
    }
}

/// Asserts that an attempt finds the key held. Returns the remaining time that the store reports.
pub(super) async fn assert_busy<S: Store>(store: &S, lease: &Lease) -> Duration {
    match store.acquire_one(lease).await {
        Ok(Acquired::Taken { remaining, .. }) => remaining,
        other => panic!("expected {} to be held, got {other:?}", lease.key),
    }
}

/// Retries until the lease is granted.
pub(super) async fn take_over<S: Store>(store: &S, lease: &Lease) -> FencingToken {
    if !store.supports(Feature::OneStep) {
        // An owner that makes an attempt while the key is only partly free is spent, so wait first.
        eventually("the key to be free", async || {
            matches!(state(store, &lease.key).await, None | Some(RecordState::Free)).then_some(())
        })
        .await;
    }
    eventually("a takeover", async || match store.acquire_one(lease).await {
        Ok(Acquired::Granted { token, .. }) => Some(token),
        Ok(Acquired::Taken { .. }) => None,
        other => panic!("expected {} to be granted or held, got {other:?}", lease.key),
    })
    .await
}

/// Retries under contention, even after errors, until a lease like `like` is granted. Returns that lease.
pub(super) async fn acquire_with_retries<S: Store>(store: &S, like: &Lease) -> (Lease, FencingToken) {
    const MAX_FAILURES: u32 = 100;
    let (mut lease, mut failures, deadline) = (rival(like), 0, Moment::now() + WAIT_TIMEOUT * 2);
    loop {
        let response = store.acquire_one(&lease).await;
        if let Ok(Acquired::Granted { token, .. }) = response {
            return (lease, token);
        }
        failures = if response.is_err() { failures + 1 } else { 0 };
        assert!(failures < MAX_FAILURES, "{failures} consecutive failures; the last was {response:?}");
        assert!(
            Moment::now() < deadline,
            "not acquired within {:?}; the last response was {response:?}",
            WAIT_TIMEOUT * 2
        );
        // Like the locker, retry after a failure, and replace an owner that may have received a partial grant.
        if !store.supports(Feature::OneStep) {
            store.release_one(&lease, None).await.ok();
            lease = rival(like);
        }
        tokio::time::sleep(POLL_INTERVAL / 10).await;
    }
}

/// Like the locker, resends a request whose outcome is unknown. Any other error fails the case.
///
/// MinIO closes a connection without notice after a conflict, which can break a write. If another owner then changes the
/// record, the store cannot tell whether that write was applied. So every request that races with a write needs this, or
/// [`retry`].
pub(super) async fn resend<T, F: Future<Output = Result<T, StoreError>>>(request: impl Fn() -> F) -> T {
    retry(3, StoreError::is_unknown, request).await
}

/// For [`retry`], where so many owners write one record that a store may often give up on it.
pub(super) const ATTEMPTS_IN_A_CROWD: u32 = 1_000;

/// Repeats a request after an expected error. Any other error fails the case.
pub(super) async fn retry<T, F: Future<Output = Result<T, StoreError>>>(
    max_attempts: u32,
    is_expected: fn(&StoreError) -> bool,
    request: impl Fn() -> F,
) -> T {
    let mut attempts = 1;
    loop {
        match request().await {
            Ok(response) => return response,
            Err(error) => {
                assert!(
                    is_expected(&error) && attempts < max_attempts,
                    "attempt {attempts} failed: {error:?}"
                );
            }
        }
        attempts += 1;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the key is no longer held. Uses `inspect`, because a request with the owner might revive the lease.
pub(super) async fn wait_until_free<S: Store>(store: &S, key: &str) {
    eventually("the lease to expire", async || (!is_held(store, key).await).then_some(())).await;
}

pub(super) async fn is_held<S: Store>(store: &S, key: &str) -> bool {
    matches!(state(store, key).await, Some(RecordState::Held { .. }))
}

pub(super) async fn state<S: Store>(store: &S, key: &str) -> Option<RecordState> {
    store.inspect(key).await.expect("`inspect` failed").map(|record| record.state)
}

/// Calls `check` until it returns `Some`.
pub(super) async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Moment::now() + WAIT_TIMEOUT;
    loop {
        if let Some(seen) = check().await {
            return seen;
        }
        assert!(Moment::now() < deadline, "timed out after {WAIT_TIMEOUT:?} waiting for {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Fault, FaultStore, MemoryStore, Verb};

    async fn release_despite(count: usize, fault: Fault) {
        let store = FaultStore::new(MemoryStore::new());
        let lease = Lease::new("k", Owner::random(), Duration::from_secs(600));
        must_acquire(&store, &lease).await;
        store.faults().times(Verb::Release, count, fault);

        resend(|| store.release_one(&lease, None)).await;

        assert!(!is_held(&store, &lease.key).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_release_is_resent() {
        release_despite(2, Fault::LoseRequest).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "attempt 3 failed")]
    async fn a_store_that_keeps_losing_releases_fails() {
        release_despite(3, Fault::LoseRequest).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "attempt 1 failed")]
    async fn a_rejected_release_fails_at_once() {
        release_despite(1, Fault::Refuse).await;
    }
}

//! Wrappers and custom cells, as applications write them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use lockattr::Locker;
use lockattr::store::custom::{
    AcquireRequest, Acquired, Cell, CellStore, Cells, Change, Lease, Owner, Renewed, Store, run_in_background,
};
use lockattr::store::{Audit, Level, MemoryStore, StoreError};

#[derive(Clone, Default)]
struct Bucket {
    objects: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
    throttles: Arc<AtomicBool>,
    reports_ages: bool,
    /// Has one connection, on which no read returns.
    is_stuck: bool,
}

impl Cells for Bucket {
    type Version = Vec<u8>;

    fn name(&self) -> &'static str {
        "bucket"
    }

    fn max_concurrency(&self) -> usize {
        if self.is_stuck { 1 } else { usize::MAX }
    }

    async fn read(&self, key: &str) -> Result<Cell<Vec<u8>>, StoreError> {
        if self.is_stuck {
            std::future::pending::<()>().await;
        }
        let bytes = self.objects.lock().unwrap().get(key).cloned().unwrap_or_default();
        let has_age = self.reports_ages && !bytes.is_empty();
        let cell = Cell::new(bytes.clone(), bytes);
        Ok(if has_age { cell.aged(Duration::ZERO) } else { cell })
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Vec<u8>,
        change: Change<'_>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        if self.throttles.load(SeqCst) {
            return Err(StoreError::refused("the server is throttling requests")
                .with_retry_after(Duration::from_millis(100)));
        }
        let mut objects = self.objects.lock().unwrap();
        let bytes = objects.entry(key.to_owned()).or_default();
        Ok((bytes == seen).then(|| {
            *bytes = change.bytes().to_vec();
            bytes.clone()
        }))
    }

    async fn scan(
        &self,
        _: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<Vec<u8>>)>, StoreError> {
        let objects = self.objects.lock().unwrap();
        let found = objects.iter().filter(|(key, _)| Some(key.as_str()) > after).take(limit);
        Ok(found.map(|(key, bytes)| (key.clone(), Cell::new(bytes.clone(), bytes.clone()))).collect())
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        Ok(Audit::new(Level::P2, Vec::new()))
    }
}

struct Spawning {
    inner: CellStore<Bucket>,
    uses_keeper: bool,
}

/// `forward_store!` must not depend on the names in its caller's scope.
#[expect(dead_code, reason = "the types only shadow the prelude")]
mod shadowed {
    use super::{AcquireRequest, Acquired, Lease, Renewed, Spawning, Store, StoreError, run_in_background};

    type Result<T> = std::result::Result<T, StoreError>;
    struct Option;
    struct String;
    struct Vec;

    impl Store for Spawning {
        lockattr::forward_store!(inner: info supports waitlist watch release
            inspect list collect estimate_usage audit close_idle_connections waiters administer);

        async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired> {
            let (inner, request) = (self.inner.clone(), request.clone());
            run_in_background(async move { inner.acquire(&request).await }).await
        }

        async fn renew(&self, lease: &Lease) -> Result<Renewed> {
            let inner = self.inner.clone();
            let lease = lease.clone();
            let renewal = async move { inner.renew(&lease).await };
            if self.uses_keeper {
                run_in_background(renewal).await
            } else {
                tokio::spawn(renewal).await.map_err(StoreError::unknown)?
            }
        }
    }
}

#[tokio::test]
async fn a_wrapper_that_spawns_keeps_the_cause_of_a_loss() {
    let lose = async |uses_keeper| {
        let bucket = Bucket::default();
        let locker = Locker::new(Spawning { inner: CellStore::new(bucket.clone()), uses_keeper });
        let guard = locker.lock("job").expires(Duration::from_secs(8)).acquire().await.unwrap();
        bucket.throttles.store(true, SeqCst);
        guard.lost().await;
        let text = guard.check().unwrap_err().to_string();
        assert!(text.contains("throttling"), "{text}");
    };
    tokio::join!(lose(false), lose(true));
}

#[tokio::test]
async fn a_wrapper_that_spawns_keeps_the_deadline() {
    let inner = CellStore::new(Bucket { is_stuck: true, ..Bucket::default() });
    let first = AcquireRequest::new([Lease::new("first", Owner::random(), Duration::from_secs(3600))]);
    let mut occupant = Box::pin(inner.acquire(&first));
    assert!((&mut occupant).now_or_never().is_none());

    // Without the deadline, the store would keep this request until it sends it, and never respond.
    let mut second = AcquireRequest::new([Lease::new("second", Owner::random(), Duration::from_secs(3600))]);
    second.queue_timeout = Some(Duration::ZERO);
    let error = Spawning { inner: inner.clone(), uses_keeper: true }.acquire(&second).await.unwrap_err();
    assert!(!error.is_unknown(), "{error:?}");
}

/// Claims to take several keys, but passes on only the first.
struct FirstKeyOnly(MemoryStore);

impl Store for FirstKeyOnly {
    lockattr::forward_store!(0: info supports renew release inspect list administer collect audit);

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        self.0.acquire(&AcquireRequest::new(&request.leases[..1])).await
    }
}

#[tokio::test]
async fn a_grant_of_too_few_keys_is_an_error() {
    let locker = Locker::new(FirstKeyOnly(MemoryStore::new()));
    let error = locker.lock_many(["a", "b"]).acquire().await.unwrap_err();
    assert!(format!("{error:?}").contains("ManyKeys"), "{error:?}");
    locker.lock("a").wait(Duration::from_secs(30)).run(async |_| ()).await.unwrap();
}

#[tokio::test]
async fn the_audit_names_cells_without_ages() {
    for reports_ages in [false, true] {
        let bucket = Bucket { reports_ages, ..Bucket::default() };
        Locker::new(CellStore::new(bucket.clone())).lock("job").run(async |_| ()).await.unwrap();
        let audit = CellStore::new(bucket).audit().await.unwrap();
        assert_eq!(audit.findings.iter().any(|finding| finding.text.contains("for good")), !reports_ages);
        assert_eq!(audit.level, Level::P2);
    }
}

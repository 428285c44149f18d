//! Wrappers and custom cells, as applications write them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::custom::{Cell, CellStore, Cells, Change, Lease, Renewed, Store, run_in_background};
use lockattr::store::{Audit, Level, StoreError};

#[derive(Clone, Default)]
struct Bucket {
    objects: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
    throttles: Arc<AtomicBool>,
    reports_ages: bool,
}

impl Cells for Bucket {
    type Version = Vec<u8>;

    fn name(&self) -> &'static str {
        "bucket"
    }

    async fn read(&self, key: &str) -> Result<Cell<Vec<u8>>, StoreError> {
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
    use super::{Lease, Renewed, Spawning, Store, StoreError, run_in_background};

    type Result<T> = std::result::Result<T, StoreError>;
    struct Option;
    struct String;
    struct Vec;

    impl Store for Spawning {
        lockattr::forward_store!(inner: info supports acquire acquire_many join waitlist watch release release_many
            inspect list collect estimate_usage audit close_idle_connections waiters administer);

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
async fn the_audit_names_cells_without_ages() {
    for reports_ages in [false, true] {
        let bucket = Bucket { reports_ages, ..Bucket::default() };
        Locker::new(CellStore::new(bucket.clone())).lock("job").run(async |_| ()).await.unwrap();
        let audit = CellStore::new(bucket).audit().await.unwrap();
        assert_eq!(audit.findings.iter().any(|finding| finding.text.contains("for good")), !reports_ages);
        assert_eq!(audit.level, Level::P2);
    }
}

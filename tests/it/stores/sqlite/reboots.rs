//! Time in a SQLite file: reboots, other kernels, and clocks that are set.

use std::num::NonZeroU32;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::FencingToken;
use lockattr::lease::{Mode, RecordState};
use lockattr::store::custom::{Acquired, Lease, ListRequest, Moment, Owner, Released, Renewed, Store};
use lockattr::store::{Level, SqliteOptions, SqliteStore};
use lockattr_runtime::store::StoreExt as _;
use tempfile::TempDir;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(60);

/// A machine whose two clocks are set by hand: the time since its boot, and the time since 1970.
#[derive(Clone)]
struct Machine(Arc<Mutex<(Duration, Duration)>>);

impl Machine {
    /// A machine that was booted `up` ago, at this wall time.
    fn new(up: Duration, wall: Duration) -> Self {
        Self(Arc::new(Mutex::new((up, wall))))
    }

    fn advance(&self, span: Duration) {
        let mut clocks = self.0.lock().unwrap();
        clocks.0 += span;
        clocks.1 += span;
    }

    fn set_uptime_back(&self, span: Duration) {
        self.0.lock().unwrap().0 -= span;
    }

    fn set_wall_ahead(&self, span: Duration) {
        self.0.lock().unwrap().1 += span;
    }

    async fn open(&self, path: &Path, boot: &str) -> SqliteStore {
        let clocks = Arc::clone(&self.0);
        let read = move || {
            let (up, wall) = *clocks.lock().unwrap();
            (Moment::default() + up, wall)
        };
        SqliteOptions::new().clock(read).boot_id(boot).open(path).await.unwrap()
    }
}

fn lease(key: &str) -> Lease {
    Lease::new(key, Owner::random(), TTL)
}

async fn try_acquire(store: &SqliteStore, lease: &Lease) -> Option<FencingToken> {
    match store.acquire_one(lease).await.unwrap() {
        Acquired::Granted { token, .. } => Some(token),
        _ => None,
    }
}

const NOON: Duration = Duration::from_secs(1_800_000_000);
const YESTERDAY: Duration = Duration::from_secs(1_799_913_600);

#[tokio::test]
async fn after_a_reboot_every_key_is_free_at_once() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    // This machine has a long uptime, so its expiry times are far ahead of the next boot's clock.
    let old = Machine::new(Duration::from_secs(1_000_000), NOON).open(&path, "old").await;
    let (dead, waiting) = (lease("k"), lease("k"));
    let token = try_acquire(&old, &dead).await.unwrap();
    assert!(try_acquire(&old, &waiting).await.is_none());

    let rebooted = Machine::new(5 * SECOND, NOON + 20 * SECOND);
    let new = rebooted.open(&path, "new").await;
    assert_eq!(new.list(ListRequest::new("", None, 10)).await.unwrap(), []);
    assert_eq!(new.renew(&dead).await.unwrap(), Renewed::Lost);
    assert_eq!(new.acquire_one(&dead).await.unwrap(), Acquired::Spent);
    let mut careful = waiting;
    careful.lock_delay = SECOND;
    assert!(try_acquire(&new, &careful).await.is_some_and(|next| next > token));
    assert!(try_acquire(&new, &lease("k")).await.is_none());
    assert_eq!(new.audit().await.unwrap().level, super::BEST_LEVEL);
}

#[tokio::test]
async fn collect_removes_records_that_a_reboot_freed() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let old = Machine::new(Duration::from_secs(1_000_000), NOON).open(&path, "old").await;
    try_acquire(&old, &lease("k")).await.unwrap();
    let new = Machine::new(5 * SECOND, NOON + 2 * TTL).open(&path, "new").await;
    assert_eq!(new.collect(TTL * 2, 10).await.unwrap(), 0);
    assert_eq!(new.collect(TTL / 2, 10).await.unwrap(), 1);
}

#[tokio::test]
async fn a_minimum_hold_outlives_a_reboot() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let old = Machine::new(Duration::from_secs(1_000_000), NOON).open(&path, "old").await;
    let limited = || {
        let mut lease = lease("limited");
        lease.mode = Mode::Permits(NonZeroU32::MIN);
        lease
    };
    for done in [lease("k"), limited()] {
        try_acquire(&old, &done).await.unwrap();
        assert_eq!(old.release_one(&done, Some(TTL)).await.unwrap(), Released::Released);
    }

    let rebooted = Machine::new(5 * SECOND, NOON + TTL / 2);
    let new = rebooted.open(&path, "new").await;
    let record = new.inspect("k").await.unwrap().unwrap();
    assert_eq!(record.state, RecordState::Kept { remaining: TTL / 2 });
    assert!(try_acquire(&new, &lease("k")).await.is_none() && try_acquire(&new, &limited()).await.is_none());
    rebooted.advance(TTL / 2);
    assert!(try_acquire(&new, &lease("k")).await.is_some());
}

#[tokio::test]
async fn a_pause_ends_on_time_after_a_reboot() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let old = Machine::new(Duration::from_secs(1_000_000), NOON).open(&path, "old").await;
    let mut run = lease("k");
    run.once_per = Some(SECOND);
    try_acquire(&old, &run).await.unwrap();
    old.release_one(&run, None).await.unwrap();
    old.pause("k", TTL).await.unwrap();

    let rebooted = Machine::new(5 * SECOND, NOON + TTL / 2);
    let new = rebooted.open(&path, "new").await;
    assert_eq!(new.collect(Duration::ZERO, 10).await.unwrap(), 0);
    assert!(try_acquire(&new, &lease("k")).await.is_none());
    assert!(new.inspect("k").await.unwrap().unwrap().is_paused);

    rebooted.advance(TTL / 2);
    assert!(try_acquire(&new, &lease("k")).await.is_some());
}

#[tokio::test]
async fn a_permits_minimum_hold_ends_on_time_after_a_reboot() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let machine = Machine::new(Duration::from_secs(1_000_000), NOON);
    let old = machine.open(&path, "old").await;
    let two = || {
        let mut lease = lease("k");
        lease.mode = Mode::Permits(NonZeroU32::new(2).unwrap());
        lease
    };
    let [brief, long] = [two(), two()];
    for lease in [&brief, &long] {
        try_acquire(&old, lease).await.unwrap();
    }
    old.release_one(&brief, Some(TTL)).await.unwrap();
    machine.advance(TTL * 5 / 6);
    old.release_one(&long, None).await.unwrap();

    let new = Machine::new(5 * SECOND, NOON + TTL).open(&path, "new").await;
    for _ in 0..2 {
        assert!(try_acquire(&new, &two()).await.is_some());
    }
}

/// This happens on a device without a battery-backed clock.
#[tokio::test]
async fn a_wall_clock_that_is_behind_after_a_reboot_costs_one_ttl_at_most() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let old = Machine::new(1000 * SECOND, NOON).open(&path, "old").await;
    for key in ["alone", "one of several"] {
        try_acquire(&old, &lease(key)).await.unwrap();
    }
    let rebooted = Machine::new(5 * SECOND, YESTERDAY);
    let new = rebooted.open(&path, "new").await;
    let (alone, several) = (lease("alone"), [lease("free"), lease("one of several")]);
    assert!(try_acquire(&new, &alone).await.is_none());
    assert!(matches!(new.acquire_many(&several).await.unwrap(), Acquired::Taken { .. }));
    rebooted.advance(TTL);
    assert!(try_acquire(&new, &alone).await.is_some());
    assert!(matches!(new.acquire_many(&several).await.unwrap(), Acquired::Granted { .. }));
}

#[tokio::test]
async fn a_live_lease_from_another_kernel_is_respected() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    // Two virtual machines with long uptimes share one file.
    let (one, other) = (Machine::new(1000 * SECOND, NOON), Machine::new(9000 * SECOND, NOON));
    let (here, there) = (one.open(&path, "one").await, other.open(&path, "other").await);
    let held = lease("k");
    try_acquire(&here, &held).await.unwrap();
    let attempt = lease("k");
    for _ in 0..5 {
        assert!(try_acquire(&there, &attempt).await.is_none());
        one.advance(TTL / 2);
        other.advance(TTL / 2);
        assert!(matches!(here.renew(&held).await.unwrap(), Renewed::Renewed { .. }));
    }
    other.advance(TTL + SECOND);
    assert!(try_acquire(&there, &attempt).await.is_some());
    let audit = here.audit().await.unwrap();
    let is_reported = audit.findings.iter().any(|finding| finding.text.contains("another boot id"));
    assert!(audit.level == Level::P1 && is_reported, "{audit:?}");
}

#[tokio::test]
async fn a_clock_that_goes_back_costs_one_ttl_at_most() {
    let directory = TempDir::new().unwrap();
    let machine = Machine::new(100_000 * SECOND, NOON);
    let store = machine.open(&directory.path().join("locks.db"), "boot").await;
    try_acquire(&store, &lease("k")).await.unwrap();
    machine.set_uptime_back(3600 * SECOND);
    let attempt = lease("k");
    match store.acquire_one(&attempt).await.unwrap() {
        Acquired::Taken { remaining, .. } => assert_eq!(remaining, TTL),
        other => panic!("{other:?}"),
    }
    machine.advance(59 * SECOND);
    assert!(try_acquire(&store, &attempt).await.is_none());
    machine.advance(SECOND);
    assert!(try_acquire(&store, &attempt).await.is_some());
}

#[tokio::test]
async fn a_wall_clock_that_goes_back_does_not_shrink_tokens() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let now = Machine::new(10 * SECOND, NOON).open(&path, "boot").await;
    let first = lease("k");
    let token = try_acquire(&now, &first).await.unwrap();
    assert_eq!(token.get(), u64::try_from(NOON.as_micros()).unwrap());
    now.release_one(&first, None).await.unwrap();
    let earlier = Machine::new(20 * SECOND, YESTERDAY).open(&path, "boot").await;
    assert_eq!(try_acquire(&earlier, &lease("k")).await.map(FencingToken::get), Some(token.get() + 1));
}

#[tokio::test]
async fn a_forward_wall_clock_jump_neither_expires_nor_collects_a_lease() {
    let directory = TempDir::new().unwrap();
    let machine = Machine::new(10 * SECOND, NOON);
    let store = machine.open(&directory.path().join("locks.db"), "boot").await;
    let held = lease("k");
    let token = try_acquire(&store, &held).await;
    machine.set_wall_ahead(Duration::from_secs(30 * 24 * 3600));
    assert_eq!(store.collect(SECOND, 10).await.unwrap(), 0);
    assert!(try_acquire(&store, &lease("k")).await.is_none());
    assert_eq!(try_acquire(&store, &held).await, token);
}

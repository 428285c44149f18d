//! A server that restarts without its last grants. The grace period must stop their holders before anybody else starts.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use lockattr::store::custom::{
    AcquireRequest, Acquired, Feature, Lease, Moment, ReleaseRequest, Released, Renewed, Store, StoreInfo,
};
use lockattr::store::{MemoryStore, StoreError};
use lockattr::{Guard, Held, LockBuilder, LockError, Locker, LossCause, SimMachine};
use lockattr_runtime::store::{Occasion, ServerMonitor, StoreExt as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::clock::StoreClock;
use super::seeds;
use crate::rng::Rng;

const GRACE: Duration = Duration::from_secs(4);
const MAX_DELAY: Duration = Duration::from_millis(100);
const PERMITS: u32 = 2;

#[derive(Debug, Default)]
struct ServerState {
    restarts: u32,
    is_down: bool,
    /// When a client first checked the server after its last restart.
    noticed_at: Option<Instant>,
    grants: Vec<(Instant, Lease)>,
    /// The keys of the renewals that were sent.
    renewals: Vec<Arc<str>>,
    ignores_renewals: bool,
}

/// One process's connection to the server.
#[derive(Clone, Debug)]
struct Link {
    store: MemoryStore,
    server: Arc<Mutex<ServerState>>,
    machine: SimMachine,
    has_grace: bool,
    last_check: Arc<Mutex<Option<Check>>>,
}

#[derive(Clone, Copy, Debug)]
struct Check {
    restarts: u32,
    grace_end: Instant,
    changed_at: Moment,
}

impl Link {
    /// Delays a request and its response. A restart in between breaks the connection.
    async fn send<T>(&self, request: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
        let delay = || sleep(Rng::new(self.machine.chance()).duration_up_to(MAX_DELAY));
        let restarts = self.server.lock().unwrap().restarts;
        let check_connection = || match &*self.server.lock().unwrap() {
            server if server.is_down || server.restarts != restarts => {
                Err(StoreError::unknown("disconnected"))
            }
            _ => Ok(()),
        };
        delay().await;
        check_connection()?;
        let response = request.await;
        delay().await;
        check_connection().and(response)
    }

    fn record_grants(&self, leases: &[Lease]) {
        self.server.lock().unwrap().grants.extend(leases.iter().map(|lease| (Instant::now(), lease.clone())));
    }
}

impl Store for Link {
    lockattr::forward_store!(store: inspect list collect audit administer);

    fn info(&self) -> StoreInfo {
        let mut info = self.store.info();
        info.internal.monitor = self.has_grace.then(|| Arc::new(self.clone()) as _);
        info
    }

    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::FinishCancelled
            && !matches!(feature, Feature::Watch | Feature::Queue | Feature::OnDemandWaitlist)
            && self.store.supports(feature)
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        self.record_grants(&request.leases);
        self.send(self.store.acquire_many(&request.leases)).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        self.server.lock().unwrap().renewals.push(Arc::clone(&lease.key));
        if self.server.lock().unwrap().ignores_renewals {
            pending::<()>().await;
        }
        self.send(self.store.renew(lease)).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        self.send(self.store.release(request)).await
    }
}

impl ServerMonitor for Link {
    fn known_grace(&self, _: &Lease, _: Occasion) -> Option<Duration> {
        let check = (*self.last_check.lock().unwrap())?;
        // A client knows when it has reconnected.
        (check.restarts == self.server.lock().unwrap().restarts).then(|| check.grace_end - Instant::now())
    }

    fn check<'a>(&'a self, _: &'a [&'a Lease], _: Occasion) -> BoxFuture<'a, Result<Duration, StoreError>> {
        Box::pin(async {
            let read = async {
                let mut server = self.server.lock().unwrap();
                Ok((server.restarts, *server.noticed_at.get_or_insert_with(Instant::now) + GRACE))
            };
            let (restarts, grace_end) = self.send(read).await?;
            let mut last = self.last_check.lock().unwrap();
            let changed_at = match *last {
                Some(last) if last.restarts != restarts => self.machine.now(),
                last => last.map_or_default(|last| last.changed_at),
            };
            *last = Some(Check { restarts, grace_end, changed_at });
            Ok(grace_end - Instant::now())
        })
    }

    fn changed_at(&self) -> Moment {
        self.last_check.lock().unwrap().map(|check| check.changed_at).unwrap_or_default()
    }

    fn time_to_confirm(&self, _: &Lease, confirmed_at: Moment) -> Option<Duration> {
        let check = (*self.last_check.lock().unwrap())?;
        Some(check.grace_end - Instant::now())
            .filter(|left| confirmed_at < check.changed_at && !left.is_zero())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Access {
    Exclusive,
    Read,
    Permit,
}

#[derive(Default)]
struct Outcomes {
    holds: Vec<(Access, Held)>,
    overlaps: usize,
    losses: usize,
}

impl Outcomes {
    fn record_start(&mut self, access: Access, held: Held) {
        self.holds.retain(|(_, held)| held.is_held());
        let shares_key = |other: &Held| other.keys().any(|key| held.keys().any(|own| own == key));
        let others: Vec<_> = self.holds.iter().filter(|(_, other)| shares_key(other)).collect();
        let room = match access {
            Access::Exclusive => 0,
            Access::Read => usize::MAX,
            Access::Permit => PERMITS as usize - 1,
        };
        self.overlaps += usize::from(others.len() > room || others.iter().any(|(other, _)| *other != access));
        self.holds.push((access, held));
    }
}

async fn make_calls(locker: Locker, mut rng: Rng, outcomes: Arc<Mutex<Outcomes>>) {
    for _ in 0..12 {
        let (access, request) = match rng.below(5) {
            0 => (Access::Exclusive, locker.lock_many(["rows", "slots"])),
            1 => (Access::Read, locker.lock("rows").read(true)),
            2 => (Access::Permit, locker.lock("slots").permits(PERMITS)),
            _ => (Access::Exclusive, locker.lock(rng.pick(&["rows", "slots", "other"]))),
        };
        let longest = rng.pick(&[Duration::ZERO, Duration::from_secs(30)]);
        let (wait, work) = (rng.pick(&[0, 5, 120]), rng.duration_up_to(longest));
        let body = async |held| {
            outcomes.lock().unwrap().record_start(access, held);
            sleep(work).await;
        };
        match request.wait(Duration::from_secs(wait)).run(body).await {
            Ok(()) | Err(LockError::Busy { .. } | LockError::Store { .. }) => {}
            Err(LockError::Lost { .. }) => outcomes.lock().unwrap().losses += 1,
            Err(error) => panic!("{error}"),
        }
    }
}

async fn restart_forever(store: MemoryStore, server: Arc<Mutex<ServerState>>, mut rng: Rng) {
    loop {
        sleep(rng.duration_up_to(Duration::from_secs(40))).await;
        let forgets_since = Instant::now().checked_sub(rng.duration_up_to(Duration::from_secs(20)));
        let grants = {
            let mut server = server.lock().unwrap();
            (server.is_down, server.noticed_at) = (true, None);
            server.restarts += 1;
            server.grants.clone()
        };
        for (_, lease) in grants.iter().filter(|(at, _)| Some(*at) >= forgets_since) {
            store.release_one(lease, None).await.unwrap();
        }
        sleep(rng.duration_up_to(Duration::from_secs(10))).await;
        server.lock().unwrap().is_down = false;
    }
}

/// Returns the overlaps and the lost locks of all seeds.
fn simulate(has_grace: bool) -> (usize, usize) {
    let outcomes = Arc::new(Mutex::new(Outcomes::default()));
    for seed in seeds(500) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(async {
            let (mut rng, store, server) = (Rng::new(seed), StoreClock::new().new_store(), Arc::default());
            tokio::spawn(restart_forever(store.clone(), Arc::clone(&server), rng.split()));
            let mut tasks = JoinSet::new();
            for _ in 0..3 {
                let (machine, store, server) =
                    (SimMachine::new(rng.next_u64()), store.clone(), Arc::clone(&server));
                let link =
                    Link { store, server, machine: machine.clone(), has_grace, last_check: Arc::default() };
                let locker = Locker::simulated(link, &machine);
                for _ in 0..3 {
                    tasks.spawn(machine.run(make_calls(locker.clone(), rng.split(), Arc::clone(&outcomes))));
                }
            }
            tasks.join_all().await;
            outcomes.lock().unwrap().holds.clear();
        });
    }
    let Outcomes { overlaps, losses, .. } = *outcomes.lock().unwrap();
    (overlaps, losses)
}

#[test]
fn holders_of_forgotten_grants_stop_before_others_start() {
    let (overlaps, losses) = simulate(true);
    assert!(overlaps == 0 && losses > 0, "{overlaps} overlaps, {losses} losses");
}

#[test]
fn without_the_grace_period_forgotten_grants_overlap() {
    assert!(simulate(false).0 > 0);
}

/// One process, whose leases are so long that no regular renewal is due.
struct Process {
    link: Link,
    locker: Locker,
}

impl Process {
    const TTL: Duration = Duration::from_secs(3600);

    fn start() -> Self {
        let (store, machine) = (StoreClock::new().new_store(), SimMachine::new(1));
        let link =
            Link { store, server: Arc::default(), machine, has_grace: true, last_check: Arc::default() };
        Self { locker: Locker::simulated(link.clone(), &link.machine), link }
    }

    async fn hold(&self, request: LockBuilder) -> Guard {
        request.expires(Self::TTL).wait(GRACE * 2).acquire().await.unwrap()
    }

    /// Holds the keys from "0" up, in that order and a hundred at a time.
    async fn hold_keys(&self, count: usize) -> Vec<Guard> {
        let mut guards = Vec::new();
        for first in (0..count).step_by(100) {
            let calls = (first..first + 100).map(|key| self.hold(self.locker.lock(key.to_string())));
            guards.extend(join_all(calls).await);
        }
        guards
    }

    /// Restarts the server, and returns at the end of the grace period, which another process starts at once.
    async fn restart(&self, is_durable: bool) {
        let grants = {
            let mut server = self.link.server.lock().unwrap();
            server.restarts += 1;
            server.noticed_at = Some(Instant::now());
            server.renewals.clear();
            server.grants.clone()
        };
        for (_, lease) in grants.iter().filter(|_| !is_durable) {
            self.link.store.release_one(lease, None).await.unwrap();
        }
        sleep(GRACE).await;
    }
}

fn count_lost(guards: &[Guard], expected: LossCause) -> usize {
    let is_lost =
        |guard: &&Guard| matches!(guard.check(), Err(LockError::Lost { cause, .. }) if cause == expected);
    guards.iter().filter(is_lost).count()
}

#[tokio::test(start_paused = true)]
async fn renewals_find_thousands_of_lost_leases_within_the_grace_period() {
    let process = Process::start();
    let guards = process.hold_keys(2000).await;
    process.restart(false).await;
    assert_eq!(count_lost(&guards, LossCause::NotOurs), guards.len());
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_locks_survive_a_durable_restart() {
    let process = Process::start();
    let guards = process.hold_keys(10_000).await;
    process.restart(true).await;
    sleep(GRACE).await;
    assert_eq!(guards.iter().filter(|guard| guard.is_held()).count(), guards.len());
}

#[tokio::test(start_paused = true)]
async fn the_newest_grants_are_renewed_first() {
    let process = Process::start();
    let _guards = process.hold_keys(500).await;
    process.restart(true).await;
    let renewals = process.link.server.lock().unwrap().renewals.clone();
    let hundreds: Vec<_> = renewals.iter().map(|key| key.parse::<usize>().unwrap() / 100).collect();
    assert!(
        hundreds.len() == 500 && hundreds.is_sorted_by(|earlier, later| earlier >= later),
        "{hundreds:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_hold_that_is_unconfirmed_when_the_grace_period_ends_is_lost() {
    let process = Process::start();
    let locker = &process.locker;
    let mut guards = process.hold_keys(100).await;
    guards.push(process.hold(locker.lock_many(["first", "last"])).await);
    guards.push(process.hold(locker.lock("rows").read(true)).await);
    guards.push(process.hold(locker.lock("slots").permits(PERMITS)).await);
    // Nothing polls this body or asks for its status, so the keeper must wake it.
    let is_running = Arc::new(());
    let (request, body) = (locker.lock("idle").expires(Process::TTL), Arc::clone(&is_running));
    let call = tokio::spawn(request.run(async move |_| {
        pending::<()>().await;
        drop(body);
    }));
    sleep(Duration::from_secs(1)).await;

    process.link.server.lock().unwrap().ignores_renewals = true;
    process.restart(true).await;
    assert_eq!(Arc::strong_count(&is_running), 1);
    let error = call.await.unwrap().unwrap_err();
    assert!(matches!(error, LockError::Lost { cause: LossCause::Unconfirmed, .. }), "{error}");
    assert_eq!(count_lost(&guards, LossCause::Unconfirmed), guards.len());
}

//! A server that restarts without its last grants. The grace period must stop their holders before anybody else starts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lockattr::store::custom::{
    AcquireRequest, Acquired, Feature, Lease, Moment, ReleaseRequest, Released, Renewed, Store, StoreInfo,
};
use lockattr::store::{MemoryStore, StoreError};
use lockattr::{Held, LockError, Locker, SimMachine};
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
        info.takeover.monitor = self.has_grace.then(|| Arc::new(self.clone()) as _);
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

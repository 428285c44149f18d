//! Whole lockers with many tasks on one shared key, over a faulty network and on paused time.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::lease::{Mode, RecordState};
use crate::rt::sync::Mutex;
use crate::store::dispatch::{Dispatcher, SlotLimits};
use crate::store::{Audit, Cell, CellStore, Cells, Change, Level, StoreError};
use crate::{Held, Locker, SimMachine};

const MS: Duration = Duration::from_millis(1);
const TTL: Duration = Duration::from_secs(2);

struct World {
    random: SimMachine,
    state: Mutex<State>,
    /// Acknowledges a combined write that has lost its race, as if followers were told of a grant too early.
    is_broken: bool,
}

#[derive(Default)]
struct State {
    cells: HashMap<String, Vec<u8>>,
    has_faults: bool,
    combined_writes: usize,
    holders: Vec<(Mode, Held)>,
    tokens: BTreeSet<u64>,
    violations: Vec<String>,
}

impl World {
    fn percent(&self, percent: u64) -> bool {
        self.random.chance() % 100 < percent
    }

    fn up_to(&self, max: Duration) -> Duration {
        max * u32::try_from(self.random.chance() % 1_000).unwrap() / 1_000
    }

    /// Checks a grant to a call that began when the largest token was `floor`.
    fn enter(&self, mode: Mode, held: Held, floor: Option<u64>) {
        let State { holders, tokens, violations, .. } = &mut *self.state.lock();
        holders.retain(|(_, held)| held.is_held());
        let fits = match mode {
            Mode::Exclusive => holders.is_empty(),
            Mode::Shared => true,
            Mode::Permits(permits) => holders.len() < permits.get() as usize,
        };
        if !fits || holders.iter().any(|(other, _)| *other != mode) {
            violations.push(format!("{mode:?} beside {} holders", holders.len()));
        }
        let token = held.token().get();
        if !tokens.insert(token) || Some(token) < floor {
            violations.push(format!("token {token} is used or out of order"));
        }
        holders.push((mode, held));
    }
}

struct Network {
    world: Arc<World>,
    dispatcher: Dispatcher,
}

impl Network {
    async fn request<T: Send + 'static>(
        &self,
        apply: impl FnOnce(&mut State) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let world = Arc::clone(&self.world);
        let request = async move {
            let is_hit = |percent| world.state.lock().has_faults && world.percent(percent);
            if is_hit(2) {
                return Err(StoreError::refused("not now"));
            }
            sleep(world.up_to(if is_hit(1) { TTL } else { 4 * MS })).await;
            let response = apply(&mut world.state.lock());
            sleep(world.up_to(if is_hit(1) { TTL } else { 4 * MS })).await;
            if is_hit(2) { Err(StoreError::unknown("the connection broke")) } else { Ok(response) }
        };
        self.dispatcher.send_request_in_slot(request).await
    }
}

/// The owners in the member lines of a stored group.
fn owners(bytes: &[u8]) -> BTreeSet<String> {
    let is_owner = |word: &&str| word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let text = String::from_utf8_lossy(bytes);
    text.lines().filter_map(|line| line.split(' ').next().filter(is_owner)).map(str::to_owned).collect()
}

impl Cells for Network {
    type Version = Vec<u8>;

    fn name(&self) -> &'static str {
        "simulated"
    }

    async fn read(&self, key: &str) -> Result<Cell<Vec<u8>>, StoreError> {
        let key = key.to_owned();
        let bytes = self.request(move |state| state.cells.entry(key).or_default().clone()).await?;
        Ok(Cell::new(bytes.clone(), bytes))
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Vec<u8>,
        change: Change<'_>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let (key, seen, new) = (key.to_owned(), seen.clone(), change.bytes().to_vec());
        let is_combined = owners(&new).difference(&owners(&seen)).count() > 1;
        let lies = is_combined && self.world.is_broken;
        self.request(move |state| {
            let cell = state.cells.entry(key).or_default();
            let is_current = *cell == seen;
            if is_current {
                cell.clone_from(&new);
                state.combined_writes += usize::from(is_combined);
            }
            (is_current || lies).then_some(new)
        })
        .await
    }

    async fn scan(
        &self,
        _: &str,
        _: Option<&str>,
        _: usize,
    ) -> Result<Vec<(String, Cell<Vec<u8>>)>, StoreError> {
        Ok(Vec::new())
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        Ok(Audit::new(Level::P2, Vec::new()))
    }
}

fn locker(world: &Arc<World>) -> Locker {
    let dispatcher = Dispatcher::simulated(SlotLimits { renewals: 4, releases: 3, others: 3 });
    let machine = SimMachine::new(world.random.chance());
    let cells = Network { world: Arc::clone(world), dispatcher: dispatcher.clone() };
    Locker::simulated(CellStore::with_env(cells, Some(dispatcher), Arc::new(machine.clone())), &machine)
}

async fn call(world: &World, locker: &Locker, shared: Mode) {
    let mode = if world.percent(3) { Mode::Exclusive } else { shared };
    let request = if world.percent(5) { locker.lock_many(["j", "k"]) } else { locker.lock("k") };
    let request = match mode {
        Mode::Exclusive => request,
        Mode::Shared => request.read(true),
        Mode::Permits(permits) => request.permits(permits.get()),
    };
    let request = request.expires(TTL).wait(if world.percent(20) { Duration::ZERO } else { TTL });
    let floor = world.state.lock().tokens.last().copied();
    let call = request.run(async |held| {
        if held.keys().count() == 1 {
            world.enter(mode, held, floor);
        }
        sleep(world.up_to(if world.percent(5) { TTL } else { 50 * MS })).await;
    });
    let limit = if world.percent(15) { world.up_to(30 * MS) } else { 100 * TTL };
    drop(timeout(limit, Box::pin(call)).await);
}

async fn run(seed: u64, is_broken: bool) -> State {
    let has_faults = seed % 2 == 1;
    let state = Mutex::new(State { has_faults, ..State::default() });
    let world = Arc::new(World { random: SimMachine::new(seed), state, is_broken });
    let mode = if seed % 4 < 2 { Mode::Permits(8.try_into().unwrap()) } else { Mode::Shared };
    let lockers: Vec<_> = (0..3).map(|_| locker(&world)).collect();
    let mut tasks = JoinSet::new();
    for locker in lockers.iter().cycle().take(24) {
        let (world, locker) = (Arc::clone(&world), locker.clone());
        tasks.spawn(async move {
            for _ in 0..8 {
                call(&world, &locker, mode).await;
            }
        });
    }
    tasks.join_all().await;
    world.state.lock().has_faults = false;
    // Without faults, no lease may be left to expire.
    sleep(if has_faults { 3 * TTL } else { TTL / 4 }).await;
    let record = lockers[0].inspect("k").await.unwrap().unwrap();
    let mut state = std::mem::take(&mut *world.state.lock());
    if !has_faults && record.state != RecordState::Free {
        state.violations.push(format!("left behind: {:?}", record.state));
    }
    state
}

/// A tenth of the other simulations' seeds, since each has hundreds of calls.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("LOCKATTR_SIM_SEEDS").map_or(200, |seeds| seeds.parse().unwrap()) / 10
}

#[tokio::test(start_paused = true)]
async fn combined_writes_keep_the_guarantees() {
    let mut combined_writes = 0;
    for seed in seeds() {
        let state = run(seed, false).await;
        assert!(state.violations.is_empty(), "seed {seed}: {:#?}", state.violations);
        combined_writes += state.combined_writes as u64;
    }
    assert!(combined_writes > 5 * seeds().end, "{combined_writes}");
}

#[tokio::test(start_paused = true)]
async fn an_acknowledged_write_that_has_lost_its_race_is_detected() {
    for seed in 0..40 {
        if run(seed, true).await.violations.iter().any(|text| text.contains("beside")) {
            return;
        }
    }
    panic!("no run had too many holders");
}

#[test]
fn a_seed_repeats_its_run() {
    // A token is the time of its grant, so any difference in timing shows.
    let tokens = |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(run(seed, false)).tokens
    };
    for seed in 0..4 {
        assert_eq!(tokens(seed), tokens(seed), "seed {seed}");
    }
}

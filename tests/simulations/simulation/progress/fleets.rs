//! Mixed fleets on one key: a burst of patient callers meets callers with other options, which never pause for long.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use lockattr::{LockBuilder, Locker};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{MS, StoreKind};
use crate::rng::Rng;
use crate::simulation::fairness::SimDatabase;
use crate::simulation::scenario::InjectedBug;
use crate::simulation::seeds;

type Request = fn(&Locker) -> LockBuilder;

const HOLD: Duration = Duration::from_millis(100);
const PATIENT_WAIT: Duration = Duration::from_secs(5);
const PATIENT_CALLERS: u32 = 16;
const RIVALS: usize = 7;

const SHORT_WAIT: Request = |locker| locker.lock("k").wait(MS * 300);
const MIN_HOLD: Request = |locker| locker.lock("k").min_hold(HOLD).wait(PATIENT_WAIT);
const ONCE_PER: Request = |locker| locker.lock("k").once_per(HOLD / 2).wait(PATIENT_WAIT);
const READER: Request = |locker| locker.lock("k").read(true).wait(PATIENT_WAIT);
const SHORT_READER: Request = |locker| locker.lock("k").read(true).wait(MS * 300);
const SHORT_PERMIT: Request = |locker| locker.lock("k").permits(2).wait(MS * 300);
const SHORT_PAIR: Request = |locker| locker.lock_many(["k", "l"]).wait(MS * 300);
const WRITER: Request = |locker| locker.lock("k").wait(PATIENT_WAIT);

const FLEETS: [(&str, &[Request]); 7] = [
    ("short waits", &[SHORT_WAIT]),
    ("minimum holds", &[MIN_HOLD]),
    ("windows", &[ONCE_PER]),
    ("readers", &[READER, SHORT_READER]),
    ("permits", &[SHORT_PERMIT]),
    ("two keys", &[SHORT_PAIR]),
    ("all kinds", &[SHORT_WAIT, MIN_HOLD, ONCE_PER, READER, SHORT_READER, SHORT_PAIR, WRITER]),
];

#[derive(Debug, Default)]
struct Totals {
    patient_calls: u32,
    timeouts: u32,
    grants: u32,
    elapsed: Duration,
}

impl Totals {
    fn timeout_percent(&self) -> u32 {
        100 * self.timeouts / self.patient_calls
    }
}

/// Returns whether the call was served.
async fn call(request: LockBuilder, grants: Arc<AtomicU32>) -> bool {
    let result = request.run(async |_| sleep(HOLD).await).await;
    assert!(result.as_ref().err().is_none_or(lockattr::LockError::is_busy), "{result:?}");
    grants.fetch_add(result.is_ok().into(), Relaxed);
    result.is_ok()
}

async fn run_burst(mut database: SimDatabase, mut rng: Rng, rivals: &[Request], totals: &mut Totals) {
    let grants = Arc::new(AtomicU32::new(0));
    let started = Instant::now();

    let mut patient = JoinSet::new();
    for _ in 0..PATIENT_CALLERS {
        let arrival = sleep(MS * 150 + rng.duration_up_to(MS * 150));
        let call = call(WRITER(&database.new_process().0), Arc::clone(&grants));
        patient.spawn(async {
            arrival.await;
            call.await
        });
    }

    let mut others = JoinSet::new();
    for request in rivals.iter().cycle().take(RIVALS) {
        let request = request(&database.new_process().0);
        let grants = Arc::clone(&grants);
        let mut rng = rng.split();
        others.spawn(async move {
            loop {
                sleep(rng.duration_up_to(HOLD)).await;
                call(request.clone(), Arc::clone(&grants)).await;
            }
        });
    }

    let served = patient.join_all().await;
    totals.patient_calls += PATIENT_CALLERS;
    totals.timeouts += served.into_iter().map(|is_served| u32::from(!is_served)).sum::<u32>();
    totals.grants += grants.load(Relaxed);
    totals.elapsed += started.elapsed();
}

fn run_bursts(store: StoreKind, rivals: &[Request], bug: Option<InjectedBug>) -> Totals {
    let mut totals = Totals::default();
    for seed in seeds(50) {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let database = SimDatabase::with_scenario(seed, |scenario| {
                store.configure(scenario, true);
                scenario.bug = bug;
                scenario.supports_min_hold = true;
                // There, each attempt notifies all processes. If a tenth of those took it for a reconnection and
                // tried again, the attempts would multiply without end.
                scenario.exact_wakeups = store == StoreKind::Queue;
            });
            run_burst(database, Rng::new(seed), rivals, &mut totals).await;
        });
    }
    totals
}

/// `max_timeouts` gives the percentage of patient calls that may time out in a fleet.
fn check_fleets(store: StoreKind, max_timeouts: impl Fn(&str) -> u32) {
    for (name, rivals) in FLEETS {
        let totals = run_bursts(store, rivals, None);
        assert!(totals.timeout_percent() <= max_timeouts(name), "{name}: {totals:?}");
        assert!(HOLD * totals.grants >= totals.elapsed * 3 / 4, "{name}: the key was idle: {totals:?}");
    }
}

#[test]
fn mixed_fleets_take_turns_on_a_waitlist() {
    check_fleets(StoreKind::Waitlist, |_| 0);
}

#[test]
fn mixed_fleets_take_turns_on_an_on_demand_waitlist() {
    check_fleets(StoreKind::OnDemand, |_| 5);
}

#[test]
fn mixed_fleets_share_a_granting_queue() {
    // A waiter that the queue cannot take makes everyone race, which promises no order.
    check_fleets(
        StoreKind::Queue,
        |fleet| if matches!(fleet, "short waits" | "minimum holds") { 0 } else { 100 },
    );
}

#[test]
fn mixed_fleets_keep_an_unordered_key_busy() {
    check_fleets(StoreKind::Unordered, |_| 100);
}

#[test]
fn lost_announcements_are_detected() {
    let totals = run_bursts(StoreKind::OnDemand, &[SHORT_WAIT], Some(InjectedBug::LosesAnnouncements));
    assert!(totals.timeout_percent() > 20, "{totals:?}");
}

//! Sends random requests at random times, and compares the responses with a model of the contract that shares no code
//! with the stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lockattr::lease::{Mode, RecordState};
use lockattr::store::MemoryStore;
use lockattr::store::custom::{Acquired, Lease, ListRequest, Moment, Owner, Store, TakenReason};
use lockattr_runtime::store::StoreExt as _;
use proptest::prelude::*;

mod groups;
mod reference;

use groups::permits;
use reference::{Model, Request, ms, token};

const KEYS: [&str; 2] = ["a", "b"];
const OWNERS: usize = 5;
/// The wall clock at the start, in milliseconds: just before the end of a ten-second window.
const EPOCH: u64 = 1_700_000_009_000;
const UPTIME_AT_START: u64 = 500_000;

#[derive(Clone, Debug)]
enum Op {
    Acquire(Request),
    AcquireBoth(Request),
    Renew(Request),
    Release(Request, Option<u64>),
    Force { key: usize, behind: u64 },
    Collect(u64),
    AdvanceTime(u64),
}

fn any_request() -> impl Strategy<Value = Request> {
    let delay = prop_oneof![3 => Just(0_u64), 1 => Just(700)];
    let floor = prop_oneof![4 => Just(None), 1 => Just(Some(1)), 1 => (0..2_000_000_u64).prop_map(|up| Some(EPOCH * 1000 + up))];
    let once = prop_oneof![
        4 => Just(None),
        1 => Just(Some((10_000_u64, 0_u64))),
        1 => Just(Some((10_000, 9_500))),
        1 => Just(Some((300, 0))),
    ];

    (
        0..KEYS.len(),
        0..OWNERS,
        100..3000_u64,
        delay,
        prop_oneof![3 => Just(1_u16), 1 => 2..9_u16],
        floor,
        once,
        prop_oneof![Just(0_u64), Just(300), Just(9_000)],
    )
        .prop_map(|(key, owner, ttl, delay, tokens, floor, once, waits)| Request {
            key,
            owner,
            ttl,
            lock_delay: delay,
            tokens,
            token_floor: floor,
            window: once,
            waits,
        })
}

/// The mode of each owner. Some are exclusive. The others use one shared mode, or occasionally two.
fn modes() -> impl Strategy<Value = Vec<Mode>> {
    let shared = || prop_oneof![2 => Just(Mode::Shared), 1 => (1..4_u32).prop_map(permits)];
    (0..=OWNERS, shared(), shared(), prop::bool::weighted(0.1)).prop_map(|(exclusive, mode, other, mixed)| {
        let shared = |owner| if mixed && owner % 2 == 0 { other } else { mode };
        (0..OWNERS).map(|owner| if owner < exclusive { Mode::Exclusive } else { shared(owner) }).collect()
    })
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => any_request().prop_map(Op::Acquire),
        2 => any_request().prop_map(Op::AcquireBoth),
        3 => any_request().prop_map(Op::Renew),
        4 => (any_request(), prop::option::of(0..4000_u64)).prop_map(|(request, keep)| Op::Release(request, keep)),
        1 => (0..KEYS.len(), 0..2_u64).prop_map(|(key, behind)| Op::Force { key, behind }),
        1 => (0..2000_u64).prop_map(Op::Collect),
        5 => (1..2500_u64).prop_map(Op::AdvanceTime),
    ]
}

/// The clock that the stores of one case read: milliseconds since its start.
fn clock(passed: &Arc<AtomicU64>) -> impl Fn() -> (Moment, Duration) + Send + Sync + 'static {
    let passed = Arc::clone(passed);
    move || {
        let at = passed.load(Ordering::SeqCst);
        (Moment::default() + ms(UPTIME_AT_START + at), ms(EPOCH + at))
    }
}

async fn check<S: Store>(store: &S, passed: &AtomicU64, modes: Vec<Mode>, ops: &[Op]) {
    let owners: Vec<_> = (0..OWNERS).map(|_| Owner::random()).collect();
    let lease = |request: &Request| {
        let mut lease = Lease::new(KEYS[request.key], owners[request.owner], ms(request.ttl));
        lease.lock_delay = ms(request.lock_delay);
        lease.tokens = request.tokens;
        lease.token_floor = request.token_floor;
        lease.mode = modes[request.owner];
        // Only exclusive leases have windows.
        if let Some((once, offset)) = request.window.filter(|_| lease.mode == Mode::Exclusive) {
            (lease.once_per, lease.window_offset) = (Some(ms(once)), ms(offset));
        }
        lease.waits = ms(request.waits);
        lease
    };

    let mut reference = Model { now: 0, records: BTreeMap::new(), last_group_id: 0, modes: modes.clone() };
    passed.store(0, Ordering::SeqCst);
    for op in ops {
        match op {
            Op::Acquire(request) => {
                assert_eq!(
                    decision(store.acquire_one(&lease(request)).await.unwrap()),
                    reference.acquire(request)
                );
            }
            Op::AcquireBoth(request) => {
                let requests = [Request { key: 0, ..request.clone() }, Request { key: 1, ..request.clone() }];
                let response = store.acquire_many(&requests.each_ref().map(lease)).await.unwrap();
                assert_eq!(decision(response), reference.acquire_both(&requests));
            }
            Op::Renew(request) => {
                assert_eq!(store.renew(&lease(request)).await.unwrap(), reference.renew(request));
            }
            Op::Release(request, keep) => {
                let response = store.release_one(&lease(request), keep.map(ms)).await.unwrap();
                assert_eq!(response, reference.release(request, *keep));
            }
            Op::Force { key, behind } => {
                let seen = token(reference.records.get(key).map_or(1, |record| record.token) - behind);
                assert_eq!(store.force_release(KEYS[*key], seen).await.unwrap(), reference.force(*key, seen));
            }
            Op::Collect(retention) => {
                assert_eq!(store.collect(ms(*retention), 10).await.unwrap(), reference.collect(*retention));
            }
            Op::AdvanceTime(span) => {
                reference.now += span;
                passed.store(reference.now, Ordering::SeqCst);
            }
        }

        // The model's clock starts at zero, the store's at its boot.
        let mut listed = Vec::new();
        for (key, name) in KEYS.iter().enumerate() {
            let record = store.inspect(name).await.unwrap();
            let seen = record.clone().map(|record| (record.token, record.state));
            assert_eq!(seen, reference.state(key), "after {op:?}");
            listed.extend(record.filter(|record| record.state != RecordState::Free));
        }
        assert_eq!(store.list(ListRequest::new("", None, 10)).await.unwrap(), listed);
    }
}

fn run(check: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(check);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_memory_store_matches_the_model(modes in modes(), ops in prop::collection::vec(op(), 1..60)) {
        let passed = Arc::new(AtomicU64::new(0));
        run(async { check(&MemoryStore::with_clock(clock(&passed)), &passed, modes, &ops).await });
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_sqlite_store_matches_the_model(modes in modes(), ops in prop::collection::vec(op(), 1..60)) {
        let directory = tempfile::TempDir::new().unwrap();
        let passed = Arc::new(AtomicU64::new(0));
        run(async {
            let options = lockattr::store::SqliteOptions::new().clock(clock(&passed)).boot_id("model");
            let store = options.open(directory.path().join("locks.db")).await.unwrap();
            check(&store, &passed, modes, &ops).await;
        });
    }
}

/// Removes the details that do not decide who gets a key. The reference has none.
fn decision(response: Acquired) -> Acquired {
    match response {
        Acquired::Granted { remaining, .. } => {
            let grants = response.tokens().into_iter().map(|token| Acquired::granted(token, remaining));
            grants.reduce(Acquired::and).unwrap()
        }
        Acquired::Taken { index, remaining, holder, queued, .. } => {
            Acquired::taken(remaining, holder, TakenReason::Busy).with_index(index).with_queued(queued)
        }
        response => response,
    }
}

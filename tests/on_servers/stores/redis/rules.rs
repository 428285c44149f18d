//! Redis implements the rules for exclusive locks in Lua, and the other stores in Rust. Random requests must get the
//! same responses from a server and from the memory store, whose clocks agree, and leave equivalent records.
//! `LOCKATTR_RULES_SEED=7` runs one sequence.
//!
//! These differences are allowed:
//! - Redis remembers one more owner. While the key is free, it also knows the owner before the last one, whose late
//!   request is therefore spent. A sequence ends there.
//! - Redis grants a key to the next waiter only after an exclusive holder. After a group, it only notifies the waiters.
//!   The sequences have no shared keys, since all stores use the same code for those.
//! - A rejected request for several keys releases those that its owner had. Redis frees them, while the other stores may
//!   grant them to the next waiter. A sequence ends there.
//! - After a minimum hold or a pause, Redis cannot name the holder that used up a window.
//! - Redis limits a queue by its size in bytes, the others by its length. The sequences stay far below both limits.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use lockattr::FencingToken;
use lockattr::lease::{Holder, RecordState};
use lockattr::store::custom::{
    Acquired, Lease, Moment, Owner, Released, Store, TakenReason, Turn, Waiting, Wake, Watch,
};
use lockattr::store::{MemoryStore, RedisStore};
use lockattr_runtime::store::StoreExt as _;
use uuid::Uuid;

use crate::rng::Rng;
use crate::servers::clock::{Clock, Clocked};
use crate::servers::{Server, redis::Redis};
use crate::stores::common::TTL;

const SEQUENCES: u64 = 100;
const REQUESTS: u64 = 40;
/// The wall clock at the start, in milliseconds.
const START: u64 = 1_700_000_009_000;

/// A store, and the watch on which it delivers queue grants.
struct WatchedStore<S> {
    store: S,
    watch: Watch,
}

impl<S: Store> WatchedStore<S> {
    fn new(store: S) -> Self {
        let watch = store.watch().unwrap();
        Self { store, watch }
    }

    async fn next_queue_grant(&mut self, timeout: Duration) -> Option<Turn> {
        let grant = async {
            loop {
                if let Wake::Granted(grant) = self.watch.next().await? {
                    return Some(grant);
                }
            }
        };
        tokio::time::timeout(timeout, grant).await.ok().flatten()
    }

    async fn records(&self, keys: &[Arc<str>]) -> Vec<Option<(FencingToken, RecordState, bool)>> {
        let mut records = Vec::new();
        for key in keys {
            let record = self.store.inspect(key).await.unwrap();
            records.push(record.map(|record| (record.token, record.state, record.is_paused)));
        }
        records
    }
}

struct Sequence<'a> {
    rng: Rng,
    clock: &'a Clock,
    /// Milliseconds since 1970.
    now: Arc<AtomicU64>,
    keys: [Arc<str>; 2],
    owners: [Owner; 5],
    /// The owners that have held each key, oldest first.
    past_owners: BTreeMap<Arc<str>, Vec<Owner>>,
    trace: Vec<String>,
}

/// Removes the hints from both responses, and the last holder of a used window if Redis has forgotten it.
fn comparable(redis: Acquired, memory: Acquired) -> (Acquired, Acquired) {
    let forgotten = TakenReason::WindowUsed(Some(Arc::default()));
    let is_forgotten = matches!(&redis, Acquired::Taken { reason, .. } if *reason == forgotten);
    let strip = |response| match response {
        Acquired::Taken { index, remaining, holder, reason, queued, .. } => {
            let is_window = matches!(reason, TakenReason::WindowUsed(_));
            let reason = if is_forgotten && is_window { forgotten.clone() } else { reason };
            Acquired::taken(remaining, holder, reason).with_index(index).with_queued(queued)
        }
        response => response,
    };
    (strip(redis), strip(memory))
}

impl Sequence<'_> {
    fn lease(&mut self) -> Lease {
        let rng = &mut self.rng;
        let key = Arc::clone(&self.keys[rng.below(2)]);
        let ttl = Duration::from_millis(rng.pick(&[100, 900, 2_500, 60_000]));
        let mut lease = Lease::new(key, rng.pick(&self.owners), ttl);
        lease.lock_delay = Duration::from_millis(rng.pick(&[0, 0, 0, 700]));
        lease.tokens = rng.pick(&[1, 1, 5]);
        lease.token_floor = rng.pick(&[None, None, None, Some((START + 50_000) * 1000)]);
        lease.once_per = rng.pick(&[None, None, None, None, Some(Duration::from_secs(10))]);
        if lease.once_per.is_some() && lease.key == self.keys[1] {
            lease.window_offset = Duration::from_millis(9_500);
        }
        lease.holder = Arc::new(Holder::new("host", 7, "line\nand {other}"));
        lease
    }

    fn advance_time(&mut self, span: u64) {
        let now = self.now.fetch_add(span, Ordering::SeqCst) + span;
        self.clock.freeze_at(Duration::from_millis(now)).unwrap();
    }

    fn record_grant(&mut self, lease: &Lease) {
        let had = self.past_owners.entry(Arc::clone(&lease.key)).or_default();
        if had.last() != Some(&lease.owner) {
            had.push(lease.owner);
        }
    }

    /// Whether only Redis still remembers that this owner has held the key.
    fn is_forgotten(&self, lease: &Lease) -> bool {
        self.past_owners.get(&lease.key).is_some_and(|had| had.iter().rev().nth(1) == Some(&lease.owner))
    }

    #[track_caller]
    fn assert_same<T: Debug + PartialEq>(&mut self, what: &str, redis: &T, memory: &T) {
        self.trace.push(format!("{what}: {redis:?}"));
        assert!(redis == memory, "{:#?}\nbut `step` says {memory:?}", self.trace);
    }

    async fn send_operator_request(&mut self, redis: &RedisStore, memory: &MemoryStore, key: &str) {
        if self.rng.percent(60) {
            let time = Duration::from_millis(self.rng.pick(&[0, 90, 1_400, 5_000]));
            let first = redis.pause(key, time).await.unwrap();
            let second = memory.pause(key, time).await.unwrap();
            return self.assert_same(&format!("pause {key} {time:?}"), &first, &second);
        }

        let token = memory.inspect(key).await.unwrap().map_or(1, |record| record.token.get());
        let token = FencingToken::new(token - self.rng.pick(&[0, 0, 1]));
        let first = redis.force_release(key, token).await.unwrap();
        let second = memory.force_release(key, token).await.unwrap();
        self.assert_same(&format!("force {key} {token}"), &first, &second);
    }

    /// Runs scheduled jobs on one key, which succeed, fail or crash while an operator interferes.
    async fn run_jobs(&mut self, redis: &RedisStore, memory: &MemoryStore, load: Load) {
        let key = format!("{}:job", self.keys[0]);
        for _ in 0..4 {
            // The UUID's version makes an owner plain, provisional or reporting.
            let mut bytes = *Owner::random().as_uuid().as_bytes();
            bytes[6] = self.rng.pick(&[0x40, 0x80, 0x90, 0x90]);
            let mut lease =
                Lease::new(&*key, Owner::from_uuid(Uuid::from_bytes(bytes)), Duration::from_secs(1));
            lease.once_per = Some(Duration::from_secs(2));

            let first = load.send(redis, redis.acquire_one(&lease)).await.unwrap();
            self.assert_same(&format!("start {lease:?}"), &first, &memory.acquire_one(&lease).await.unwrap());

            lease.is_success = self.rng.percent(50);
            lease.is_holder_dead = self.rng.percent(20);
            for _ in 0..2 {
                if self.rng.percent(30) {
                    self.send_operator_request(redis, memory, &key).await;
                } else {
                    let first = load.send(redis, redis.release_one(&lease, None)).await.unwrap();
                    self.assert_same(
                        &format!("end {lease:?}"),
                        &first,
                        &memory.release_one(&lease, None).await.unwrap(),
                    );
                }

                let span = self.rng.pick(&[1, 1_400]);
                self.advance_time(span);
                let [first, second] = [redis.inspect(&key).await, memory.inspect(&key).await].map(|record| {
                    record.unwrap().map(|record| (record.token, record.last_run.unwrap().outcome))
                });
                self.assert_same("outcome", &first, &second);
            }
        }
    }

    /// Sends one random request to both stores. Returns whether the sequence can continue.
    async fn send_random_request(
        &mut self,
        redis: &mut WatchedStore<RedisStore>,
        memory: &mut WatchedStore<MemoryStore>,
        load: Load,
    ) -> bool {
        let (lease, entry_ttl) =
            (self.lease(), Duration::from_millis(self.rng.pick(&[0, 400, 60_000, 60_000])));
        let sent_at = Moment::from_nanos(self.now.load(Ordering::SeqCst));
        let (one, other) = (&redis.store, &memory.store);
        let is_forgotten = self.is_forgotten(&lease);

        match self.rng.below(19) {
            0..=3 => {
                let span = self.rng.pick(&[1, 90, 450, 1_400, 3_000]);
                self.advance_time(span);
                self.trace.push(format!("{span} ms pass"));
            }
            choice @ 4..=8 => {
                let wait = |watch: &Watch| Waiting::new(watch.number(), sent_at, entry_ttl);
                let joins = choice < 7;
                let first = if joins {
                    load.send(one, one.join(&lease, wait(&redis.watch))).await
                } else {
                    load.send(one, one.acquire_one(&lease)).await
                };
                let second = if joins {
                    other.join(&lease, wait(&memory.watch)).await
                } else {
                    other.acquire_one(&lease).await
                };

                let responses = comparable(first.unwrap(), second.unwrap());
                if is_forgotten && responses.0 == Acquired::Spent && responses.1 != Acquired::Spent {
                    return false;
                }
                self.assert_same(&format!("{lease:?}, {entry_ttl:?}"), &responses.0, &responses.1);
                if matches!(responses.1, Acquired::Granted { .. }) {
                    self.record_grant(&lease);
                }
            }
            9 => {
                let leases = self.keys.clone().map(|key| {
                    let mut lease = lease.clone();
                    lease.key = key;
                    lease
                });
                let responses = comparable(
                    one.acquire_many(&leases).await.unwrap(),
                    other.acquire_many(&leases).await.unwrap(),
                );

                let is_spent = matches!(responses.0, Acquired::Spent);
                if is_spent
                    && responses.0 != responses.1
                    && leases.iter().any(|lease| self.is_forgotten(lease))
                {
                    return false;
                }
                self.assert_same(&format!("both: {lease:?}"), &responses.0, &responses.1);
                if matches!(responses.1, Acquired::Granted { .. }) {
                    for lease in &leases {
                        self.record_grant(lease);
                    }
                } else if memory.next_queue_grant(Duration::ZERO).await.is_some() {
                    return false;
                }
            }
            10 | 11 => {
                let responses = (one.renew(&lease).await.unwrap(), other.renew(&lease).await.unwrap());
                self.assert_same(&format!("renew {lease:?}"), &responses.0, &responses.1);
            }
            12..=14 => {
                let keep = self.rng.pick(&[None, None, Some(Duration::from_millis(700)), Some(TTL)]);
                let mut lease = lease;
                lease.is_success = self.rng.percent(50);
                let responses = (
                    load.send(one, one.release_one(&lease, keep)).await.unwrap(),
                    other.release_one(&lease, keep).await.unwrap(),
                );
                self.assert_same(&format!("release {lease:?}, {keep:?}"), &responses.0, &responses.1);

                if let Some(grant) = memory.next_queue_grant(Duration::ZERO).await {
                    self.assert_same("turn", &redis.next_queue_grant(TTL).await, &Some(grant.clone()));
                    self.record_grant(&Lease::new(grant.key, grant.owner, TTL));
                }
                if responses.1 == Released::Released && self.rng.percent(60) {
                    let next = Owner::random();
                    self.owners = self.owners.map(|owner| if owner == lease.owner { next } else { owner });
                }
            }
            _ => self.send_operator_request(one, other, &lease.key).await,
        }

        let records = (redis.records(&self.keys).await, memory.records(&self.keys).await);
        self.assert_same("records", &records.0, &records.1);
        true
    }
}

#[tokio::test]
async fn the_scripts_have_the_same_rules_as_all_other_stores() {
    assert!(!compare(Load::Idle).await, "a lone request was batched");
}

#[tokio::test]
async fn the_batch_script_has_the_same_rules_as_all_other_stores() {
    assert!(compare(Load::Simultaneous).await, "no request was batched");
}

#[tokio::test]
async fn a_queued_request_that_stays_alone_has_the_same_rules() {
    assert!(!compare(Load::InFlight).await, "a batch of one was sent");
}

/// The other requests on the connection, which decide how a request is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Idle,
    InFlight,
    /// Some are in flight, and another is queued with each request.
    Simultaneous,
}

impl Load {
    async fn send<T>(self, store: &RedisStore, request: impl Future<Output = T>) -> T {
        if self != Self::Simultaneous {
            return request.await;
        }
        super::batches::send_in_batch(store, request).await
    }
}

/// Runs the sequences under `load`. Returns whether the last ones were sent as batches.
async fn compare(load: Load) -> bool {
    let directory = tempfile::TempDir::new().unwrap();
    let (program, clock) = Clocked::new(Redis::default(), directory.path()).unwrap();
    let server = Server::start(program).unwrap();
    let mut redis = WatchedStore::new(RedisStore::connect(&server.url()).await.unwrap());

    // Nobody is queued until the server has confirmed the subscription.
    let (holder, waiter) = (crate::stores::common::lease("held"), crate::stores::common::lease("held"));
    redis.store.acquire_one(&holder).await.unwrap();
    let waiting = Waiting::new(redis.watch.number(), Moment::now(), TTL);
    crate::stores::common::eventually(async || match redis.store.join(&waiter, waiting).await.unwrap() {
        Acquired::Taken { queued: true, .. } => Ok(()),
        _ => Err(lockattr::store::StoreError::refused("the waiter is not queued")),
    })
    .await;

    // A request counts as in flight until its caller has seen the response.
    let store = redis.store.clone();
    let pending = if load == Load::Idle { 0 } else { 64 };
    let mut in_flight: Vec<_> = (0..pending).map(|_| Box::pin(store.inspect("held"))).collect();
    in_flight
        .retain_mut(|request| request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());

    let mut admin = redis::Client::open(server.url()).unwrap().get_connection().unwrap();
    redis::cmd("CONFIG")
        .arg(&["SET", "slowlog-log-slower-than", "0", "slowlog-max-len", "2000"])
        .exec(&mut admin)
        .unwrap();

    let chosen = std::env::var("LOCKATTR_RULES_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    let mut requests = 0;
    let mut has_met_pause = false;
    for seed in chosen.map_or(0..SEQUENCES, |seed| seed..seed + 1) {
        let now = Arc::new(AtomicU64::new(START + seed * 1_000_000));
        let read = Arc::clone(&now);
        let mut memory = WatchedStore::new(MemoryStore::with_clock(move || {
            let now = Duration::from_millis(read.load(Ordering::SeqCst));
            (Moment::default() + now, now)
        }));
        let mut sequence = Sequence {
            rng: Rng::new(seed),
            clock: &clock,
            now,
            keys: ["a", "b"].map(|key| format!("{seed}:{key}").into()),
            owners: std::array::from_fn(|_| Owner::random()),
            past_owners: BTreeMap::new(),
            trace: vec![format!("LOCKATTR_RULES_SEED={seed}")],
        };

        sequence.advance_time(0);
        for _ in 0..REQUESTS {
            requests += 1;
            if !sequence.send_random_request(&mut redis, &mut memory, load).await {
                break;
            }
        }
        has_met_pause |= sequence.trace.iter().any(|step| step.ends_with(": Paused"));
        sequence.run_jobs(&redis.store, &memory.store, load).await;
    }

    assert!(chosen.is_some() || has_met_pause, "no forced release met a pause");
    assert!(chosen.is_some() || requests > SEQUENCES * REQUESTS / 2, "only {requests} were compared");
    let log: redis::Value = redis::cmd("SLOWLOG").arg(&["GET", "-1"]).query(&mut admin).unwrap();
    // Only a batch has both channels in one argument.
    format!("{log:?}").contains(",lockattr:turn:")
}

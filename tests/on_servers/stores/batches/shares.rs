//! PostgreSQL's batched joins and leaves do what the rules do.
//!
//! Each key has a random history, which runs on two tables. `busy` gets a step for every key at once, so most of them are
//! batched. `idle` gets them one by one, so the rules decide.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::OnceLock;

use futures_util::future::join_all;
use lockattr::lease::Mode;
use lockattr::store::MemoryStore;
use lockattr::store::custom::{AcquireRequest, Feature, Owner};
use sqlx::postgres::PgListener;
use sqlx::{AssertSqlSafe, PgPool};

use super::*;
use crate::rng::Rng;
use crate::stores::postgres::server::Server;

const HISTORIES: usize = 32;
const ROUNDS: u32 = 40;
const HOUR: Duration = Duration::from_secs(3600);
const LABELS: [&str; 4] = ["", "it's \\ %1 \"{}\" $$", "a\nb\t1 2 3000 4 ", "lockattr group ü x y"];
/// Changes to a group that would otherwise need a crash, a writer or a clock.
const DISTURBANCES: [&str; 7] = [
    // The first member has expired.
    r"label = regexp_replace(label, '(\n\S+ \d+) \d+', '\1 1000')",
    // The clock has gone back, so the first member has more than its TTL left.
    r"label = regexp_replace(label, '(\n\S+ \d+ \d+) \d+', '\1 1200000000000')",
    // A rule has shortened the record for that reason.
    "expires_at = case when owner is not null then least(expires_at, now() + interval '30 minutes') end",
    // A forced release.
    "owner = null, last_owner = coalesce(owner, last_owner), expires_at = null",
    // A barrier. The rules ignore one this long, so no response depends on the test's speed. `LOG_BATCHES` checks it.
    r"label = regexp_replace(label, '^(\S+ \S+ \S+ \d+) \d+', '\1 9000000000000000000')",
    // A barrier that has ended.
    r"label = regexp_replace(label, '^(\S+ \S+ \S+ \d+) \d+', '\1 1000')",
    // The list of former members is full.
    r"label = regexp_replace(label, '^(\S+ \S+ \S+ \d+ \d+)[^\n]*', '\1' || repeat(' ' || md5(''), 16))",
];
/// Records each change that a batch makes to a group.
const LOG_BATCHES: &str = "
    create table batched (step text);
    create function log_batch() returns trigger language plpgsql as $$ begin
        insert into batched select tg_table_name || case
            when new.token = old.token then ' leave'
            when old.label like '% 9000000000000000000%' then ' join despite a barrier'
            else ' join' end
        where current_query() like '%the batch%' and new.label ~ '^lockattr group [0-9a-f]{32}';
        return null;
    end $$;
    create trigger log after update on busy for each row execute function log_batch();
    create trigger log after update on idle for each row execute function log_batch()";

/// Remembers the first lease that it is asked for.
#[derive(Clone, Debug, Default)]
struct Spy(MemoryStore, Arc<OnceLock<Lease>>);

impl Store for Spy {
    lockattr::__forward_store!(0: info renew release inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        !matches!(feature, Feature::FinishCancelled | Feature::Waitlist) && self.0.supports(feature)
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let lease = request.lease()?;
        self.1.get_or_init(|| lease.clone());
        self.0.acquire_one(lease).await
    }
}

/// Makes leases as a locker's call on one key has them. No others are batched, and only a locker can mark them so.
async fn lease_factory() -> impl Fn(String, Mode) -> Lease {
    let spy = Spy::default();
    lockattr::Locker::new(spy.clone()).lock("k").run(async |_| ()).await.unwrap();
    move |key, mode| {
        let mut lease = spy.1.get().unwrap().clone();
        lease.key = key.into();
        lease.owner = Owner::random();
        lease.mode = mode;
        lease
    }
}

pub(super) async fn assert_batched(store: &PostgresStore, proxy: &ProxyState) {
    let lease = lease_factory().await;
    let shares: [Vec<_>; 2] = [(); 2]
        .map(|()| (0..KEYS).map(|n| lease(format!("{KEY_TAG}tenant{n}"), mode([0, 2][n % 2]))).collect());
    for all in &shares {
        assert_eq!(proxy.assert_batched(count_granted(store, all)).await, KEYS);
    }
    for all in &shares {
        assert_eq!(proxy.assert_batched(count_released(store, all)).await, KEYS);
    }
}

fn mode(permits: u32) -> Mode {
    NonZeroU32::new(permits).map_or(Mode::Shared, Mode::Permits)
}

#[derive(Debug)]
enum Step {
    Join(Lease),
    Leave(Lease, Option<Duration>),
}

impl Step {
    /// Returns the kind of the response, and the token of a grant.
    async fn send(&self, store: &PostgresStore) -> (String, Option<u64>) {
        match self {
            Self::Join(lease) => match store.acquire_one(lease).await.unwrap() {
                Acquired::Granted { token, .. } => ("Granted".to_owned(), Some(token.get())),
                other => (format!("{other:?}").split(' ').take(1).collect(), None),
            },
            Self::Leave(lease, keep) => {
                (format!("{:?}", store.release_one(lease, *keep).await.unwrap()), None)
            }
        }
    }
}

#[derive(Default)]
struct History {
    used: Vec<Lease>,
    unreleased: Vec<Lease>,
    last_token: u64,
}

impl History {
    fn next_step(&mut self, key: usize, rng: &mut Rng, lease: impl Fn(String, Mode) -> Lease) -> Step {
        if !self.used.is_empty() && rng.percent(15) {
            let duplicate = self.used[rng.below(self.used.len())].clone();
            return if rng.percent(70) { Step::Join(duplicate) } else { Step::Leave(duplicate, None) };
        }
        if rng.below(4) < self.unreleased.len() {
            let lease = self.unreleased.remove(rng.below(self.unreleased.len()));
            let keep = (lease.mode != Mode::Exclusive && rng.percent(3)).then_some(HOUR);
            return Step::Leave(lease, keep);
        }
        let mode = if rng.percent(12) {
            rng.pick(&[Mode::Exclusive, mode(0), mode(1)])
        } else {
            mode([0, 2, 3][key % 3])
        };
        let mut lease = lease(key.to_string(), mode);
        lease.ttl = HOUR * rng.pick(&[1, 2, 3]);
        lease.tokens = rng.pick(&[1, 5]);
        lease.holder = Arc::new(Holder::new("a host", 7, rng.pick(&LABELS)));
        self.used.push(lease.clone());
        self.unreleased.push(lease.clone());
        Step::Join(lease)
    }
}

/// Each key's last token, and its other fields as text.
async fn rows(pool: &PgPool, table: &str) -> BTreeMap<String, (u64, String)> {
    let query = format!(
        "select lock_key, token, format('%s %s %s %s %s %s %s', owner, last_owner, ttl_us, extract(epoch from expires_at), \
         extract(epoch from idle_since), extract(epoch from granted_at), label) from {table}"
    );
    let rows: Vec<(String, i64, String)> =
        sqlx::query_as(AssertSqlSafe(query)).fetch_all(pool).await.unwrap();
    rows.into_iter().map(|(key, token, text)| (key, (token.unsigned_abs(), text))).collect()
}

/// Whether two rows are equal, except that their times differ by a few minutes at most.
fn are_alike(one: &str, other: &str) -> bool {
    let is_alike = |(one, other): (&str, &str)| {
        // Durations have 10, 11, 13 or 14 digits. Times and tokens count from 1970.
        let tolerance =
            if matches!(one.len(), 10 | 11 | 13 | 14) && !one.contains('.') { 0.05 } else { 1e-7 };
        one == other
            || one
                .parse::<f64>()
                .ok()
                .zip(other.parse::<f64>().ok())
                .is_some_and(|(one, other)| (one / other - 1.0).abs() < tolerance)
    };
    one.split(' ').count() == other.split(' ').count() && one.split(' ').zip(other.split(' ')).all(is_alike)
}

/// The keys that were announced since the last call.
async fn notified_keys(listener: &mut PgListener, pool: &PgPool) -> BTreeSet<String> {
    pool.execute("notify marker").await.unwrap();
    let mut keys = BTreeSet::new();
    loop {
        let notification = listener.recv().await.unwrap();
        if notification.channel() == "marker" {
            return keys;
        }
        keys.insert(notification.payload().to_owned());
    }
}

#[tokio::test]
async fn batches_follow_the_same_rules_on_random_histories() {
    let server = Server::start(&["fsync=off"]);
    let pool = server.pool().await;
    let connect = async |table: &str| {
        // An idle store sends batches too if it prepares them.
        let prepares = table == "busy";
        let url = format!(
            "{}&lockattr_migrate=true&lockattr_notify=true&lockattr_table={table}&lockattr_prepare={prepares}",
            server.url()
        );
        PostgresStore::connect(&url).await.unwrap()
    };
    let idle = connect("idle").await;
    connect("busy").await;
    server.execute(LOG_BATCHES).await;
    let channels =
        "select 'lockattr:' || oid from pg_class where relname in ('idle', 'busy') union select 'marker'";
    let channels: Vec<String> = sqlx::query_scalar(channels).fetch_all(&pool).await.unwrap();
    let mut listener = PgListener::connect_with(&pool).await.unwrap();
    listener.listen_all(channels.iter().map(String::as_str)).await.unwrap();

    let lease = lease_factory().await;
    let mut rng = Rng::new(1);
    let mut histories: [History; HISTORIES] = Default::default();
    for round in 0..ROUNDS {
        for _ in 0..3 {
            let change = format!(
                "set {} where lock_key = '{}' and label ~ '^lockattr group [0-9a-f]{{32}}'",
                rng.pick(&DISTURBANCES),
                rng.below(HISTORIES)
            );
            pool.execute(AssertSqlSafe(format!("update idle {change}; update busy {change}"))).await.unwrap();
        }
        let steps: Vec<_> = histories
            .iter_mut()
            .enumerate()
            .map(|(key, history)| history.next_step(key, &mut rng, &lease))
            .collect();
        // A new store has not marked any key as crowded.
        let busy = connect("busy").await;
        let responses = join_all(steps.iter().map(|step| step.send(&busy))).await;
        let notified = notified_keys(&mut listener, &pool).await;
        for (step, (response, _)) in steps.iter().zip(&responses) {
            assert_eq!(*response, step.send(&idle).await.0, "round {round}: {step:?}");
        }
        assert_eq!(notified, notified_keys(&mut listener, &pool).await, "round {round}");
        let expected = rows(&pool, "idle").await;
        let actual = rows(&pool, "busy").await;
        for (key, history) in histories.iter_mut().enumerate() {
            let (token, row) = &actual[&key.to_string()];
            let (_, expected) = &expected[&key.to_string()];
            assert!(are_alike(row, expected), "round {round}: {:?}\n{row}\n{expected}", steps[key]);
            if let (Step::Join(lease), Some(first)) = (&steps[key], responses[key].1) {
                assert!(
                    lease.mode == Mode::Exclusive
                        || row.contains(&format!("{} {first} ", lease.owner.as_uuid().simple()))
                );
                let is_next_block =
                    first > history.last_token && first + u64::from(lease.tokens) == token + 1;
                assert!(
                    is_next_block || first <= *token && *token == history.last_token,
                    "round {round}: {row}"
                );
            }
            history.last_token = *token;
        }
    }
    let counts = sqlx::query_as("select step, count(*) from batched group by 1 order by 1");
    let counts: Vec<(String, i64)> = counts.fetch_all(&pool).await.unwrap();
    assert!(counts.iter().map(|(step, _)| step).eq(["busy join", "busy leave"]), "{counts:?}");
    assert!(counts.iter().all(|(_, count)| *count > 100), "{counts:?}");
}

//! Ages a real store by thirty days of one-off keys, webhooks, jobs and crashed holders, with one collection a day.
//!
//! Redis keeps its default settings, and its clock is set forward. Elsewhere, a day lasts as long as its calls, and the
//! retention is shortened to the last seven such days.

use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::store::custom::{Acquired, Lease, Owner, Store};
use lockattr::store::{
    EtcdStore, KubernetesStore, MongoDbStore, MySqlStore, PostgresStore, RedisStore, S3Store, SqliteStore,
    Usage,
};
use lockattr::uuid::Uuid;
use lockattr_runtime::store::StoreExt as _;
use tokio::task::JoinSet;

use crate::servers::clock::{Clock, Clocked};
use crate::servers::{Failure, Server, etcd, kubernetes, mariadb, mongodb, postgres, redis, s3, zookeeper};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The shortest day. A crashed holder's lease lasts for several of these.
const SHORT_DAY: Duration = Duration::from_millis(600);
const TASKS: usize = 10;

/// The state at the end of a day.
#[derive(Debug)]
#[allow(dead_code, reason = "the benchmark prints the rest")]
pub(crate) struct Sample {
    pub(crate) day: usize,
    pub(crate) records: usize,
    pub(crate) usage: Usage,
    pub(crate) collected: usize,
    pub(crate) collection_time: Duration,
    pub(crate) sockets: usize,
    pub(crate) resident_kib: usize,
}

/// Returns the samples of days 20 and 30.
pub(crate) async fn run(store: &str, calls_per_day: usize) -> Result<Vec<Sample>, Failure> {
    macro_rules! on {
        ($store:ty, $program:expr, $clock:expr) => {{
            let server = Server::start($program)?;
            Box::pin(age(<$store>::connect(&server.url()).await?, $clock, calls_per_day)).await
        }};
    }

    let directory = tempfile::tempdir()?;
    match store {
        "sqlite" => {
            Box::pin(age(SqliteStore::open(directory.path().join("locks.db")).await?, None, calls_per_day))
                .await
        }
        "redis" | "redis_volatile" => {
            let policy = if store == "redis" { "noeviction" } else { "volatile-lru" };
            let (program, clock) =
                Clocked::new(redis::Redis::with(&["--maxmemory-policy", policy]), directory.path())?;
            on!(RedisStore, program, Some(clock))
        }
        "postgres" => {
            on!(PostgresStore, postgres::Postgres::with(&["autovacuum_naptime=1"]).migrating(), None)
        }
        "mysql" => on!(MySqlStore, mariadb::MariaDb::default().migrating(), None),
        "mongodb" => on!(MongoDbStore, mongodb::MongoDb::default(), None),
        "etcd" => on!(EtcdStore, etcd::Etcd::standalone()?, None),
        "zookeeper" => on!(lockattr::store::ZooKeeperStore, zookeeper::ZooKeeper::standalone(), None),
        "kubernetes" => on!(KubernetesStore, kubernetes::Kubernetes::default(), None),
        "s3" => on!(S3Store, s3::S3::Minio, None),
        _ => Err(format!("unknown store `{store}`").into()),
    }
}

pub(crate) fn assert_levels_off(samples: &[Sample], calls_per_day: usize) {
    let [middle, last] = samples else { panic!("{samples:?}") };
    // A leak of any one kind of key would exceed this. A tenth of the calls use fixed keys.
    assert!((calls_per_day..=8 * calls_per_day).contains(&last.records), "{samples:#?}");
    assert!(last.records <= middle.records + calls_per_day * 8 / 10, "{samples:#?}");
    assert!(last.usage.records > 0 && last.usage.bytes > 0, "{samples:#?}");
}

async fn age(
    store: impl Store + Clone,
    mut clock: Option<Clock>,
    calls: usize,
) -> Result<Vec<Sample>, Failure> {
    let locker = Locker::new(store.clone());
    let day_length = if clock.is_some() { DAY } else { SHORT_DAY };
    let (mut mornings, mut samples) = (Vec::new(), Vec::new());

    for day in 1..=30 {
        mornings.push(Instant::now());
        let tasks = (0..TASKS).map(|task| {
            let (store, locker) = (store.clone(), locker.clone());
            async move {
                for n in (task..calls).step_by(TASKS) {
                    call(&store, &locker, n, day_length).await?;
                }
                Ok::<_, Failure>(())
            }
        });
        tasks.collect::<JoinSet<_>>().join_all().await.into_iter().collect::<Result<(), _>>()?;

        let retention = if let Some(clock) = &mut clock {
            clock.forward(DAY)?;
            store.info().retention
        } else {
            tokio::time::sleep_until((mornings[day - 1] + SHORT_DAY).into()).await;
            mornings[day.saturating_sub(7)].elapsed()
        };
        let started = Instant::now();
        let collected = store.collect(retention, 100 * calls).await?;

        if day % 10 == 0 {
            let status = std::fs::read_to_string("/proc/self/status")?;
            let resident = status.split("RssAnon:").nth(1).and_then(|rest| rest.split_whitespace().next());
            let files =
                std::fs::read_dir("/proc/self/fd")?.flatten().flat_map(|file| file.path().read_link());
            samples.push(Sample {
                day,
                collected,
                collection_time: started.elapsed(),
                sockets: files.filter(|target| target.to_string_lossy().starts_with("socket:")).count(),
                resident_kib: resident.unwrap_or_default().parse()?,
                records: locker.list_with_recent_runs("", None, 100 * calls, 100 * DAY).await?.len(),
                usage: locker.estimate_usage().await?.ok_or("no estimate")?,
            });
        }
    }

    // A sample's listing takes memory that the allocator keeps, so the first is only a warm-up.
    Ok(samples.split_off(1))
}

async fn call(store: &impl Store, locker: &Locker, n: usize, day: Duration) -> Result<(), Failure> {
    let key = format!("order:{}", Uuid::new_v4());
    let request = match n % 10 {
        0 => {
            let ttl = store.info().ttl_range.min.max(SHORT_DAY);
            let crashed = Lease::new([locker.key_prefix(), &key].concat(), Owner::random(), ttl);
            assert!(matches!(store.acquire_one(&crashed).await?, Acquired::Granted { .. }));
            return Ok(());
        }
        1 => locker.lock(format!("job:{n}")).once_per(day / 2),
        2 | 3 => locker.lock(key).min_hold(day).rerun_failed(true),
        4 => locker.lock(key).read(true),
        5 => locker.lock(key).permits(2),
        _ => locker.lock(key),
    };
    // Like an attribute, this labels the holder with the template.
    request.label("order:{id}").wait(Duration::from_secs(30)).run_fallible(async |_| Ok(())).await?
}

//! A burst of ten times what a steady load completes, for each kind of call, on a store behind a delayed link.

use std::path::Path;
use std::time::{Duration, Instant};

use lockattr::{LockBuilder, LockError, Locker};
use tokio::task::JoinSet;

use crate::servers::dynamodb::Dynoxide;
use crate::servers::etcd::Etcd;
use crate::servers::kubernetes::Kubernetes;
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::nats::Nats;
use crate::servers::postgres::Postgres;
use crate::servers::redis::Redis;
use crate::servers::s3::S3;
use crate::servers::zookeeper::ZooKeeper;
use crate::servers::{Failure, Server, proxy};

pub(crate) const STORES: [&str; 10] =
    ["sqlite", "postgres", "mysql", "mongodb", "etcd", "zookeeper", "kubernetes", "nats", "s3", "dynamodb"];
const ROUND_TRIP: Duration = Duration::from_millis(20);
const STEADY_TASKS: u32 = 32;
const STEADY_DURATION: Duration = Duration::from_secs(2);
/// How long an overloaded call keeps trying, whatever shorter `wait` it has.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) type CallKind = (&'static str, fn(&Locker, String) -> LockBuilder);

const CALL_KINDS: [CallKind; 8] = [
    ("one key", |locker, key| locker.lock(key).wait(OVERLOAD_TIMEOUT)),
    ("two keys", |locker, key| lock_two_keys(locker, &key).wait(OVERLOAD_TIMEOUT)),
    ("two keys, `wait` of 500 ms", |locker, key| lock_two_keys(locker, &key).wait(OVERLOAD_TIMEOUT / 10)),
    ("two keys, no `wait`", |locker, key| lock_two_keys(locker, &key)),
    ("reader", |locker, key| locker.lock(key).read(true).wait(OVERLOAD_TIMEOUT)),
    ("permit", |locker, key| locker.lock(key).permits(3).wait(OVERLOAD_TIMEOUT)),
    ("`once_per`", |locker, key| locker.lock(key).once_per(Duration::from_secs(3600)).wait(OVERLOAD_TIMEOUT)),
    ("`min_hold`", |locker, key| locker.lock(key).min_hold(Duration::from_secs(30)).wait(OVERLOAD_TIMEOUT)),
];

pub(crate) fn lock_two_keys(locker: &Locker, key: &str) -> LockBuilder {
    locker.lock_many([format!("{key}:from"), format!("{key}:to")])
}

/// Starts a store behind a delayed link, and returns its server and URL. SQLite keeps its file in `directory`.
pub(crate) async fn start_store(store: &str, directory: &Path) -> Result<(Option<Server>, String), Failure> {
    let server = match store {
        "sqlite" => None,
        "redis" => Some(Server::start(Redis::settled())?),
        "postgres" => Some(Server::start(Postgres::default().migrating())?),
        "mysql" => Some(Server::start(MariaDb::default().migrating())?),
        "mongodb" => Some(Server::start(MongoDb::default())?),
        "etcd" => Some(Server::start(Etcd::standalone()?)?),
        "zookeeper" => Some(Server::start(ZooKeeper::standalone())?),
        "kubernetes" => Some(Server::start(Kubernetes::default())?),
        "nats" => Some(Server::start(Nats::default())?),
        "s3" => Some(Server::start(S3::Minio)?),
        "dynamodb" => Some(Server::start(Dynoxide)?),
        _ => return Err(format!("`{store}` is unknown; there are redis, {}", STORES.join(", ")).into()),
    };
    let url = match &server {
        Some(server) => {
            // On a dedicated thread, so that the burst does not delay the link.
            let link = crate::spawn_runtime_thread()
                .spawn(proxy::with_latency(server.endpoint.address(), ROUND_TRIP));
            server.url_at(link.await??)
        }
        None => format!("sqlite:{}", directory.join("locks.db").display()),
    };
    Ok((server, url))
}

pub(crate) async fn measure(store: &str) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let (_server, url) = start_store(store, directory.path()).await?;
    println!(
        "\n| {store} | calls | completed | against a steady load | errors without overload | held locks lost |"
    );
    println!("|---|--:|--:|--:|--:|--:|");
    for (number, kind) in CALL_KINDS.into_iter().enumerate() {
        let locker = Locker::connect(&url).await?.prefix(&format!("{number}:"))?;
        measure_burst(&locker, kind).await?;
        while !locker.shutdown(Duration::ZERO).await.is_empty() {}
    }
    Ok(())
}

/// How many calls a steady load completes in `STEADY_DURATION`.
async fn capacity(locker: &Locker, (_, request): CallKind) -> Result<u128, LockError> {
    let (started, mut tasks) = (Instant::now(), JoinSet::new());
    for task in 0..STEADY_TASKS {
        let locker = locker.clone();
        tasks.spawn(async move {
            let mut done = 0;
            while started.elapsed() < STEADY_DURATION {
                request(&locker, format!("steady:{task}:{done}")).run(async |_| ()).await?;
                done += 1;
            }
            Ok(done)
        });
    }
    let done: Result<u128, LockError> = tasks.join_all().await.into_iter().sum();
    Ok(done? * OVERLOAD_TIMEOUT.as_millis() / started.elapsed().as_millis())
}

async fn measure_burst(locker: &Locker, kind: CallKind) -> Result<(), Failure> {
    let capacity = capacity(locker, kind).await?;
    let mut held = Vec::new();
    for key in 0..10 {
        held.push(locker.lock(format!("held:{key}")).expires(OVERLOAD_TIMEOUT).acquire().await?);
    }
    let calls = (0..capacity * 10).map(|call| kind.1(locker, format!("burst:{call}")).run(async |_| ()));
    let results = calls.collect::<JoinSet<_>>().join_all().await;
    let errors: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    let others: Vec<_> = errors.iter().filter(|error| !error.to_string().contains("overloaded")).collect();
    let completed = u128::try_from(results.len() - errors.len())?;
    let lost = held.iter().filter(|guard| !guard.is_held()).count();
    let share = completed * 100 / capacity.max(1);
    println!("| {} | {} | {completed} | {share}% | {} | {lost} |", kind.0, results.len(), others.len());
    if let Some(error) = others.first() {
        eprintln!("{error}");
    }
    Ok(())
}

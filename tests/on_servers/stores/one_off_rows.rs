//! Which records the SQL stores, NATS and Kubernetes forget after an hour, and which keep their week.

use std::collections::BTreeSet;
use std::time::Duration;

use data_encoding::BASE64;
use futures_util::future::join_all;
use lockattr::store::custom::{CellStore, Cells, Store};
use lockattr::store::{KubernetesStore, NatsStore, SqliteStore};
use lockattr::{LockError, Locker, distributed_lock, key};
use serde_json::Value;
use sqlx::{AssertSqlSafe, SqlitePool};

use super::common::TTL;
use super::nats::clock::ShiftedServer;
use crate::servers::nats::{Nats, request};
use crate::servers::{Server, kubernetes};

const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
/// Enough concurrent calls for batches.
const CROWD: usize = 100;
const DAY_MICROS: u64 = 24 * 3600 * 1_000_000;

/// A change to a stored record.
#[derive(Clone, Copy)]
enum Edit {
    Expire,
    ClearToken,
    AdvanceToken,
}

impl Edit {
    fn sql(self, expiry: &str, key: &str) -> String {
        let change = match self {
            Self::Expire => expiry,
            Self::ClearToken => "token = 0",
            Self::AdvanceToken => &format!("token = token + {DAY_MICROS}"),
        };
        format!("update lockattr_lock set {change} where lock_key = {key}")
    }

    /// Changes a record in the format of `Cells`.
    fn apply(self, record: &str) -> String {
        match self {
            Self::Expire => map_field(record, 7, |_| 0),
            Self::ClearToken => map_field(record, 6, |_| 0),
            Self::AdvanceToken => map_field(record, 6, |token| token + DAY_MICROS),
        }
    }
}

fn map_field(record: &str, index: usize, change: impl Fn(u64) -> u64) -> String {
    let mut fields: Vec<String> = record.split(' ').map(str::to_owned).collect();
    fields[index] = change(fields[index].parse().unwrap()).to_string();
    fields.join(" ")
}

#[distributed_lock(key = "key:{id}", wait = 60, locker = locker)]
async fn templated(locker: &Locker, id: &str, body: impl Future<Output = ()>) -> Result<(), LockError> {
    body.await;
    Ok(())
}

#[distributed_lock(keys = ["key:{id}-from", "key:{id}-to"], locker = locker)]
async fn pair(locker: &Locker, id: &str) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(keys = ["key:gone-beside-fixed-{id}", "key:fixed", key!("key:expression-{id}")], locker = locker)]
async fn mixed(locker: &Locker, id: u8) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "key:reader-{id}", mode = read, locker = locker)]
async fn reader(locker: &Locker, id: u8) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "key:permit-{id}", permits = 2, locker = locker)]
async fn permit(locker: &Locker, id: u8) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "key:job-{id}", once_per = "1h", locker = locker)]
async fn job(locker: &Locker, id: u8) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = "key:min-hold-{id}", min_hold = "1ms", locker = locker)]
async fn min_hold(locker: &Locker, id: u8) -> Result<(), LockError> {
    tokio::time::sleep(Duration::from_millis(5)).await;
    Ok(())
}

async fn once(locker: &Locker, id: &str) {
    templated(locker, id, async {}).await.unwrap();
}

/// Uses keys in every way. Those with `gone` in their name should be forgotten early.
async fn use_keys(locker: &Locker, size: usize, edit: &impl AsyncFn(&str, Edit)) {
    once(locker, "gone").await;
    pair(locker, "gone").await.unwrap();
    mixed(locker, 1).await.unwrap();
    // Each batch has rows of both kinds.
    let crowd = (0..size).map(async |n| {
        once(locker, &format!("gone-{n}")).await;
        pair(locker, &format!("gone-{n}")).await.unwrap();
    });
    let builders =
        (0..size).map(async |n| locker.lock(key!("key:builder-{n}")).run(async |_| ()).await.unwrap());
    let repeated = (0..size).map(async |n| {
        for _ in 0..2 {
            once(locker, &format!("twice-{n}")).await;
            pair(locker, &format!("twice-{n}")).await.unwrap();
        }
    });
    tokio::join!(join_all(crowd), join_all(builders), join_all(repeated));

    reader(locker, 1).await.unwrap();
    permit(locker, 1).await.unwrap();
    job(locker, 1).await.unwrap();
    min_hold(locker, 1).await.unwrap();
    once(&locker.clone().retention(WEEK).unwrap(), "longer-retention").await;

    once(locker, "then-a-ticket").await;
    let ticket = locker.lock("key:then-a-ticket").acquire().await.unwrap().detach().await.unwrap();
    locker.release(&ticket).await.unwrap();
    once(locker, "then-a-reader").await;
    locker.lock("key:then-a-reader").read(true).run(async |_| ()).await.unwrap();
    let next = async || locker.lock("key:handed-off").wait(TTL).run(async |_| ()).await.unwrap();
    tokio::join!(biased; once(locker, "handed-off"), next());

    templated(locker, "expired", edit("key:expired", Edit::Expire)).await.unwrap();
    for (id, token) in [("token-zero", Edit::ClearToken), ("token-ahead", Edit::AdvanceToken)] {
        once(locker, id).await;
        edit(&format!("key:{id}"), token).await;
    }
}

/// `age` makes every record older by some minutes.
async fn only_one_off_records_go_early(
    store: impl Store + Clone,
    size: usize,
    edit: impl AsyncFn(&str, Edit),
    age: impl AsyncFn(u32),
    read_keys: impl AsyncFn() -> BTreeSet<String>,
) {
    use_keys(&Locker::new(store.clone()), size, &edit).await;
    let all = read_keys().await;
    let after = async |minutes: u32, retention: Duration| {
        age(minutes).await;
        while store.collect(retention, 1000).await.unwrap() > 0 {}
        read_keys().await
    };

    assert_eq!(after(50, store.info().retention).await, all);
    assert_eq!(after(130, 2 * WEEK).await, all, "a longer retention applies to all rows");

    let (gone, kept): (BTreeSet<_>, BTreeSet<_>) = all.into_iter().partition(|key| key.contains("gone"));
    assert_eq!(gone.len(), 4 + 3 * size);
    let token = store.inspect("key:gone").await.unwrap().unwrap().token;
    assert_eq!(after(0, store.info().retention).await, kept);
    assert_eq!(after(7 * 24 * 60, store.info().retention).await, BTreeSet::new());

    let locker = Locker::new(store);
    assert!(locker.lock("key:gone").acquire().await.unwrap().token() > token);
}

async fn only_one_off_rows_go_early(
    store: impl Store + Clone,
    execute: impl AsyncFn(&str),
    read_keys: impl AsyncFn() -> BTreeSet<String>,
) {
    let edit = async |key: &str, edit: Edit| {
        execute(&edit.sql("expires_at = granted_at", &format!("'{key}'"))).await;
    };
    let age = async |minutes: u32| {
        let earlier = |column: &str| format!("{column} = {column} - interval '{minutes}' minute");
        let times = ["idle_since", "expires_at", "window_until"].map(earlier).join(", ");
        execute(&format!("update lockattr_lock set {times}")).await;
    };
    only_one_off_records_go_early(store, CROWD, edit, age, read_keys).await;
}

async fn keys_of_cells(store: &CellStore<impl Cells>) -> BTreeSet<String> {
    store.cells().scan("", None, 1000).await.unwrap().into_iter().map(|(key, _)| key).collect()
}

#[tokio::test]
async fn only_one_off_rows_go_early_on_postgres() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    let pool = server.pool().await;
    let read_keys = async || {
        let keys = sqlx::query_scalar("select lock_key from lockattr_lock").fetch_all(&pool).await;
        keys.unwrap().into_iter().collect()
    };
    let execute = async |sql: &str| _ = server.execute(sql).await;
    Box::pin(only_one_off_rows_go_early(server.store().await, execute, read_keys)).await;
}

#[tokio::test]
async fn only_one_off_rows_go_early_on_mysql() {
    let server = super::mysql::server::Server::start(&["innodb-flush-log-at-trx-commit=0"]);
    let pool = server.pool().await;
    let read_keys = async || {
        let keys =
            sqlx::query_scalar("select cast(lock_key as char) from lockattr_lock").fetch_all(&pool).await;
        keys.unwrap().into_iter().collect()
    };
    let execute = async |sql: &str| _ = server.execute(sql).await;
    Box::pin(only_one_off_rows_go_early(server.store().await, execute, read_keys)).await;
}

#[tokio::test]
async fn only_one_off_rows_go_early_on_sqlite() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    let store = SqliteStore::open(&path).await.unwrap();
    let pool = SqlitePool::connect(&format!("sqlite:{}", path.display())).await.unwrap();
    let execute = async |sql: String| _ = sqlx::query(AssertSqlSafe(sql)).execute(&pool).await.unwrap();

    let edit = async |key: &str, edit: Edit| {
        execute(edit.sql("expires = granted", &format!("cast('{key}' as blob)"))).await;
    };
    let age = async |minutes: u32| {
        let earlier = |column: &str| format!("{column} = max(0, {column} - {minutes} * 60000000000)");
        execute(format!("update lockattr_lock set {}, {}", earlier("idle_since"), earlier("window_end")))
            .await;
    };
    let read_keys = async || {
        let keys =
            sqlx::query_scalar("select cast(lock_key as text) from lockattr_lock").fetch_all(&pool).await;
        keys.unwrap().into_iter().collect()
    };
    Box::pin(only_one_off_records_go_early(store, 1, edit, age, read_keys)).await;
}

#[tokio::test]
async fn only_one_off_records_go_early_on_nats() {
    let server = Server::start(Nats::default()).unwrap();
    let shifted = ShiftedServer::start(&server).await;
    let store = NatsStore::connect(&server.url_at(shifted.address)).await.unwrap();
    let call = |subject: &str, body: &str| request(server.endpoint.address(), subject, "", body).unwrap();

    let edit = async |key: &str, edit: Edit| {
        let subject = format!("$KV.locks.{}", key.replace(':', "=3A"));
        let response = call("$JS.API.STREAM.MSG.GET.KV_locks", &format!(r#"{{"last_by_subj":"{subject}"}}"#));
        let response: Value = serde_json::from_str(&response).unwrap();
        let record = BASE64.decode(response["message"]["data"].as_str().unwrap().as_bytes()).unwrap();
        call(&subject, &edit.apply(std::str::from_utf8(&record).unwrap()));
    };
    let age = async |minutes: u32| shifted.forward(minutes);
    Box::pin(only_one_off_records_go_early(store.clone(), 10, edit, age, async || {
        keys_of_cells(&store).await
    }))
    .await;
}

#[tokio::test]
async fn nats_looks_back_only_four_hours_for_one_off_records() {
    let server = Server::start(Nats::default()).unwrap();
    let shifted = ShiftedServer::start(&server).await;
    let store = NatsStore::connect(&server.url_at(shifted.address)).await.unwrap();
    once(&Locker::new(store.clone()), "missed").await;

    for (minutes, removed) in [(5 * 60, 0), (7 * 24 * 60, 1)] {
        assert_eq!(keys_of_cells(&store).await.len(), 1);
        shifted.forward(minutes);
        assert_eq!(store.collect(store.info().retention, 1000).await.unwrap(), removed);
    }
}

#[tokio::test]
async fn only_one_off_records_go_early_on_kubernetes() {
    let server = super::kubernetes::server();
    let store =
        KubernetesStore::connect(&kubernetes::url(&server, "locks/one-off", "token: app")).await.unwrap();
    // Replaces the records for which `change` returns one.
    let rewrite = |change: &dyn Fn(&str, &str) -> Option<String>| {
        let list = kubernetes::kubectl(&server, "get leases -n locks -l lockattr/set=one-off -o json", "");
        let mut list: Value = serde_json::from_str(&list.unwrap()).unwrap();
        list["items"].as_array_mut().unwrap().retain_mut(|lease| {
            let notes = &mut lease["metadata"]["annotations"];
            let record =
                change(notes["lockattr/key"].as_str().unwrap(), notes["lockattr/record"].as_str().unwrap());
            record.map(|record| notes["lockattr/record"] = record.into()).is_some()
        });
        kubernetes::kubectl(&server, "replace --validate=false -f -", &list.to_string()).unwrap();
    };

    let edit =
        async |key: &str, edit: Edit| rewrite(&|found, record| (found == key).then(|| edit.apply(record)));
    let age = async |minutes: u32| {
        let earlier = |nanos: u64| nanos.saturating_sub(u64::from(minutes) * 60_000_000_000);
        rewrite(&|_, record| Some(map_field(&map_field(record, 11, earlier), 12, earlier)));
    };
    Box::pin(only_one_off_records_go_early(store.clone(), 1, edit, age, async || {
        keys_of_cells(&store).await
    }))
    .await;
}

//! A stored marker tells the server that it describes from a successor, which may have lost locks.
//!
//! Each case that depends on the marker has a control: the same dump without it gives the opposite result.

use std::fs;
use std::time::Duration;

use lockattr::store::custom::Store;
use lockattr::store::{MySqlStore, PostgresStore, RedisStore};
use lockattr::{LockError, Locker};

use super::{dumps, load};
use crate::servers::Server;
use crate::servers::mariadb::MariaDb;
use crate::servers::pair::Pair;
use crate::servers::postgres::Postgres;
use crate::servers::redis::{Redis, with_grace};

/// So long that a call fails instead of waiting for its end.
const LONG_GRACE: &str = "lockattr_grace=3000";

struct Dump {
    whole: String,
    marker: String,
    without_marker: String,
}

impl Dump {
    /// `marker_key` is spelled as in the file.
    fn read(file: &str, marker_key: &str) -> Self {
        let whole = fs::read_to_string(dumps().join("0.2.0").join(file)).unwrap();
        let marker = whole.split_inclusive('\n').find(|line| line.contains(marker_key));
        let marker = marker.expect("the dump has a marker").to_owned();
        Self { without_marker: whole.replace(&marker, ""), marker, whole }
    }
}

/// Loads `dump`, and returns whether a free key is then withheld for a grace period.
async fn starts_grace<S: Store + Clone>(
    server: Server,
    dump: &str,
    connect: impl AsyncFnOnce(&str) -> Result<S, LockError>,
) -> bool {
    let url = with_grace(&server.url());
    let _loaded = load::load_into(server, url.split_once(':').unwrap().0, dump).await.unwrap();
    let separator = if url.contains('?') { '&' } else { '?' };
    let store = connect(&format!("{url}{separator}{LONG_GRACE}")).await.unwrap();

    // The marker is no lock, so a listing must skip it and a collection must keep it.
    let listed = Locker::new(store.clone()).prefix("").unwrap().list("", None, 100).await.unwrap();
    assert!(!listed.is_empty() && listed.iter().all(|record| !record.key.contains("server")), "{listed:?}");
    store.collect(Duration::ZERO, 100).await.unwrap();

    match Locker::new(store).lock("unused").run(async |_| ()).await {
        Ok(()) => false,
        Err(error) if error.to_string().contains("grace period") => true,
        Err(error) => panic!("{error}"),
    }
}

fn redis_dump() -> Dump {
    Dump::read("redis.jsonl", r"\u001fserver")
}

#[tokio::test]
async fn on_redis_the_marker_of_another_run_shows_a_restart() {
    let dump = redis_dump();
    let settled = || Server::start(Redis::settled()).unwrap();

    assert!(starts_grace(settled(), &dump.whole, RedisStore::connect).await);
    assert!(!starts_grace(settled(), &dump.without_marker, RedisStore::connect).await);
}

#[tokio::test]
async fn on_redis_the_marker_of_this_run_shows_that_nothing_was_lost() {
    let dump = redis_dump();
    let new = || Server::start(Redis::default()).unwrap();
    let server = new();
    let info = Redis::send(server.endpoint.address(), &["INFO", "server"]).unwrap();
    let run = info.lines().find_map(|line| line.strip_prefix("run_id:")).unwrap();
    let marker: serde_json::Value = serde_json::from_str(&dump.marker).unwrap();
    let of_this_run = dump.whole.replace(marker["fields"]["run"].as_str().unwrap(), run);

    assert!(!starts_grace(server, &of_this_run, RedisStore::connect).await);
    assert!(starts_grace(new(), &dump.without_marker, RedisStore::connect).await);
}

#[tokio::test]
async fn on_postgres_the_marker_of_an_earlier_timeline_shows_a_promotion() {
    let dump = Dump::read("postgres.sql", "\u{1}server:");
    let promoted = || {
        let mut pair = Pair::postgres().unwrap();
        pair.fail_over().unwrap();
        pair.replica
    };

    assert!(starts_grace(promoted(), &dump.whole, PostgresStore::connect).await);
    assert!(!starts_grace(promoted(), &dump.without_marker, PostgresStore::connect).await);

    let on_first_timeline = Server::start(Postgres::default()).unwrap();
    assert!(!starts_grace(on_first_timeline, &dump.whole, PostgresStore::connect).await);
}

#[tokio::test]
async fn on_mysql_the_marker_of_another_server_id_shows_a_promotion() {
    let dump = Dump::read("mysql.sql", "0x01736572766572");
    let start = |setting: &str| Server::start(MariaDb::with(&[setting])).unwrap();

    assert!(starts_grace(start("server-id=2"), &dump.whole, MySqlStore::connect).await);
    assert!(!starts_grace(start("server-id=2"), &dump.without_marker, MySqlStore::connect).await);
    assert!(!starts_grace(start("server-id=1"), &dump.whole, MySqlStore::connect).await);
}

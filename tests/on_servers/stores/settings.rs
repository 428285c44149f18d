//! Server settings that a provider or an administrator commonly changes.
//!
//! Each profile changes many at once. With `LOCKATTR_TEST_SETTINGS` set to a profile's number, the shared servers use it,
//! and so does the conformance suite.

use std::time::Duration;

use lockattr::Locker;
use lockattr::store::custom::Store;
use tokio::task::JoinSet;

use super::common::{TTL, call_every_method, contend_for_one_key};

/// The profile that `LOCKATTR_TEST_SETTINGS` selects, if any.
pub(super) fn selected<T: Copy, const N: usize>(profiles: [T; N]) -> Option<T> {
    Some(profiles[std::env::var("LOCKATTR_TEST_SETTINGS").ok()?.parse::<usize>().unwrap()])
}

pub(super) const POSTGRES: [&[&str]; 2] = [
    &[
        "default_transaction_isolation=serializable",
        "default_transaction_deferrable=on",
        "synchronous_commit=off",
        "statement_timeout=3s",
        "lock_timeout=1ms",
        "idle_in_transaction_session_timeout=5s",
        "TimeZone=Pacific/Chatham",
        "DateStyle=German, DMY",
        "IntervalStyle=sql_standard",
        "bytea_output=escape",
        "standard_conforming_strings=off",
        "backslash_quote=off",
    ],
    &[
        "default_transaction_isolation=repeatable read",
        "idle_session_timeout=30s",
        "TimeZone=America/St_Johns",
        "DateStyle=SQL, MDY",
        "IntervalStyle=iso_8601",
        "extra_float_digits=-15",
        "array_nulls=off",
        "transform_null_equals=on",
        "quote_all_identifiers=on",
        "client_min_messages=log",
        "work_mem=64kB",
    ],
];

pub(super) const MARIADB: [&[&str]; 2] = [
    &[
        "transaction-isolation=SERIALIZABLE",
        "autocommit=0",
        "sql-mode=TRADITIONAL,ANSI,ONLY_FULL_GROUP_BY,NO_BACKSLASH_ESCAPES",
        "sql-safe-updates=1",
        "max-join-size=10",
        "max-statement-time=3",
        "innodb-lock-wait-timeout=1000",
        "idle-transaction-timeout=5",
        "default-time-zone=+12:45",
        "innodb-snapshot-isolation=1",
    ],
    &[
        "transaction-isolation=READ-UNCOMMITTED",
        "sql-mode=ORACLE,EMPTY_STRING_IS_NULL",
        "init-connect=set sql_select_limit = 1, sql_auto_is_null = 1",
        "wait-timeout=30",
        "log-bin",
        "default-time-zone=-03:30",
        "lower-case-table-names=1",
    ],
];

/// The default read concern and write concern.
pub(super) const MONGODB: [(&str, i32); 2] = [("majority", 1), ("available", 2)];

pub(super) async fn set_default_concerns(url: &str, (read, write): (&str, i32)) {
    let admin = mongodb::Client::with_uri_str(url).await.unwrap().database("admin");
    let command = mongodb::bson::doc! {
        "setDefaultRWConcern": 1,
        "defaultReadConcern": {"level": read},
        "defaultWriteConcern": {"w": write, "j": false, "wtimeout": 1},
        "writeConcern": {"w": 1},
    };
    admin.run_command(command).await.unwrap();
}

/// A quick selection of what the conformance suite covers.
async fn assert_locks_work<S: Store + Clone>(store: S) {
    call_every_method(&store).await.unwrap();
    contend_for_one_key([(); 4].map(|()| store.clone())).await;
    let locker = Locker::new(store.clone());
    let burst: JoinSet<_> =
        (0..200).map(|n| locker.lock(format!("it's \\ {n}")).wait(TTL).acquire()).collect();
    let guards: Vec<_> = burst.join_all().await.into_iter().map(Result::unwrap).collect();
    assert_eq!(locker.list("it's \\", None, 1_000).await.unwrap().len(), 200);
    let releases: JoinSet<_> = guards.into_iter().map(lockattr::Guard::release).collect();
    assert!(releases.join_all().await.iter().all(Result::is_ok));
    let calls: JoinSet<_> = (0..12)
        .map(|n| Locker::new(store.clone()).lock("shared").read(n % 3 > 0).wait(TTL).run(async |_| ()))
        .collect();
    assert!(calls.join_all().await.iter().all(Result::is_ok));
    let job = || locker.lock("job").once_per(Duration::from_secs(365 * 24 * 3600)).run(async |_| ());
    job().await.unwrap();
    assert!(job().await.unwrap_err().is_done());
    assert!(store.collect(Duration::ZERO, 1_000).await.unwrap() >= 200);
    for _ in 0..100 {
        let (collected, taken) =
            tokio::join!(store.collect(Duration::ZERO, 10), locker.lock("raced").run(async |_| ()));
        assert!(collected.is_ok() && taken.is_ok(), "{collected:?} {taken:?}");
    }
    store.estimate_usage("").await.unwrap();
}

/// Calls before and after a pause in which the server, whose idle timeout is a second, ends the store's sessions.
async fn assert_outlives_idle_sessions(store: impl Store, count_sessions: impl AsyncFn() -> usize) {
    let locker = Locker::new(store);
    let guard = locker.lock("k").expires(Duration::from_secs(600)).wait(TTL).acquire().await.unwrap();
    // The pool itself closes a session much later.
    let deadline = std::time::Instant::now() + Duration::from_secs(20);
    while count_sessions().await > 0 {
        assert!(std::time::Instant::now() < deadline, "the idle timeout does not act");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // The first release meets a dead connection, and has to be repeated long before the lease expires.
    drop(guard);
    locker.lock("k").wait(Duration::from_secs(20)).run(async |_| ()).await.unwrap();
}

#[tokio::test]
async fn postgres_ends_idle_sessions() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    server.store().await;
    server.execute("create user ann superuser; alter user ann set idle_session_timeout = '1s'").await;
    let store = lockattr::store::PostgresStore::connect(&server.url_as("ann", "")).await.unwrap();
    let sessions = "select pid from pg_stat_activity where usename = 'ann'";
    assert_outlives_idle_sessions(store, async || server.execute(sessions).await.len()).await;
}

#[tokio::test]
async fn mariadb_ends_idle_sessions() {
    let server = super::mysql::server::Server::start(&["init-connect=set wait_timeout = 1"]);
    server.store().await;
    server.execute("create user ann; grant select, insert, update, delete on app.* to ann").await;
    let store = lockattr::store::MySqlStore::connect(&server.url().replace("root@", "ann@")).await.unwrap();
    let sessions = "select id from information_schema.processlist where user = 'ann'";
    assert_outlives_idle_sessions(store, async || server.execute(sessions).await.len()).await;
}

#[tokio::test]
async fn postgres() {
    for profile in POSTGRES {
        let server = super::postgres::server::Server::start(&[profile, &["fsync=off"]].concat());
        assert_locks_work(server.store().await).await;
    }
}

#[tokio::test]
async fn mariadb() {
    for profile in MARIADB {
        let server =
            super::mysql::server::Server::start(&[profile, &["innodb-flush-log-at-trx-commit=0"]].concat());
        server.store().await;
        // The server skips `init-connect` for the superuser.
        server.execute("create user ann; grant select, insert, update, delete on app.* to ann").await;
        assert_locks_work(
            lockattr::store::MySqlStore::connect(&server.url().replace("root@", "ann@")).await.unwrap(),
        )
        .await;
    }
}

#[tokio::test]
async fn mongodb() {
    let server = super::mongodb::server::Server::start();
    for profile in MONGODB {
        set_default_concerns(&server.url(), profile).await;
        let options = lockattr::store::MongoDbOptions::new().collection(profile.0);
        assert_locks_work(options.connect(&server.url()).await.unwrap()).await;
    }
}

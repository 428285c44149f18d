//! What a program prints when it reports our errors with their causes, as `anyhow` and `eyre` do.

use std::collections::BTreeSet;
use std::time::Duration;

use lockattr::store::custom::{Lease, Owner, Store};
use lockattr::store::{MySqlOptions, PostgresOptions, RedisOptions, SqliteStore};
use lockattr::{LockError, Locker, redis, sqlx};
use lockattr_runtime::store::StoreExt as _;

use crate::support::run;

/// The error with all of its causes, on one line.
fn format_with_causes(error: impl std::error::Error + Send + Sync + 'static) -> String {
    format!("{:#}", anyhow::Error::new(error))
}

#[track_caller]
fn assert_no_repeated_cause(text: &str) {
    let parts: Vec<_> = text.split([':', ';']).map(str::trim).filter(|part| !part.is_empty()).collect();
    assert_eq!(parts.len(), parts.iter().collect::<BTreeSet<_>>().len(), "{text}");
}

/// Asserts that acquiring fails on an unreachable store, with an error that contains `why` and repeats nothing.
async fn assert_unreachable_error(store: impl Store + Clone, why: &str) {
    let lease = Lease::new("lockattr:job", Owner::random(), Duration::from_secs(60));
    let error = store.acquire_one(&lease).await.expect_err("there is no server");
    assert!(!error.is_unknown(), "{error:?}");
    let text = format_with_causes(error);
    assert_no_repeated_cause(&text);
    assert!(text.contains(why), "{text}");

    let error = Locker::new(store).lock("job").acquire().await.expect_err("there is no server");
    assert!(matches!(error, LockError::Store { .. }), "{error}");
    let whole = error.to_string();
    assert_eq!(format_with_causes(error), whole, "the text has all causes");
    assert_no_repeated_cause(&whole);
    assert!(whole.starts_with("acquiring `job` in the ") && whole.contains(why), "{whole}");
}

#[test]
fn each_cause_is_printed_once() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("none.sock");
    run(async {
        let url = format!("redis+unix://{}", socket.display());
        let client = redis::Client::open(url).unwrap();
        assert_unreachable_error(RedisOptions::new().open(&client), "cannot connect to the Redis server")
            .await;

        let options = sqlx::postgres::PgConnectOptions::new_without_pgpass().socket(directory.path());
        let why = "the PostgreSQL server cannot be reached: no such socket";
        assert_unreachable_error(PostgresOptions::new().open(options), why).await;

        let options = sqlx::mysql::MySqlConnectOptions::new().socket(&socket);
        let why = "the MySQL server cannot be reached: no such socket";
        assert_unreachable_error(MySqlOptions::new().open(options), why).await;

        let store = SqliteStore::open(directory.path().join("locks.db")).await.unwrap();
        directory.close().unwrap();
        assert_unreachable_error(store, "is not a directory; create it first").await;
    });
}

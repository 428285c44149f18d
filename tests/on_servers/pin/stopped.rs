//! A process is stopped while it holds the lock, and continues after another process has had it.
//!
//! The child runs this test binary, with an environment variable that selects its role. It reads a balance and writes
//! back one cent more. It is stopped in between, or between its pin and its commit.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lockattr::store::{MySqlOptions, MySqlStore, PostgresOptions, PostgresStore, SqliteStore};
use lockattr::{Guard, LockError, Locker};
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use sqlx::Executor as _;
use sqlx::mysql::MySqlPool;
use sqlx::postgres::PgPool;
use sqlx::sqlite::{SqliteConnectOptions, SqlitePool};

use super::MINUTE;
use crate::children::{ChildProcess, wait_for_file, write_file};
use crate::stores::{mysql, postgres};

const ROLE_ENV: &str = "LOCKATTR_TEST_PIN";
const EXPIRES: Duration = Duration::from_secs(1);

/// Where the child waits until it may continue, and whether it pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopPoint {
    BeforePin,
    Unpinned,
    AfterPin,
}

const STOP_POINTS: [StopPoint; 3] = [StopPoint::BeforePin, StopPoint::Unpinned, StopPoint::AfterPin];

/// A store, and the application's database with one balance in it.
enum Database {
    Sqlite(SqliteStore, SqlitePool),
    Postgres(PostgresStore, PgPool),
    MySql(MySqlStore, MySqlPool),
}

impl Database {
    async fn open(directory: &Path) -> Self {
        if directory.to_string_lossy().contains("sqlite") {
            let store = SqliteStore::open(directory.join("locks.db")).await.unwrap();
            let options =
                SqliteConnectOptions::new().filename(directory.join("app.db")).create_if_missing(true);
            return Self::Sqlite(store, SqlitePool::connect_with(options).await.unwrap());
        }
        let url = fs::read_to_string(directory.join("url")).unwrap();
        if url.starts_with("mysql") {
            let pool = MySqlPool::connect(&url).await.unwrap();
            let store = MySqlOptions::new().migrate(true).table("pin_stopped").unwrap();
            return Self::MySql(store.connect(&url).await.unwrap(), pool);
        }
        let pool = PgPool::connect(&url).await.unwrap();
        let store = PostgresOptions::new().migrate(true).table("pin_stopped").unwrap();
        Self::Postgres(store.connect(&url).await.unwrap(), pool)
    }

    /// A new directory, with the files that a child needs to find the database.
    async fn create(kind: &str) -> (tempfile::TempDir, Self) {
        let directory = tempfile::Builder::new().prefix(&format!("pin-{kind}-")).tempdir().unwrap();
        match kind {
            "postgres" => fs::write(directory.path().join("url"), postgres::server::shared_url()).unwrap(),
            "mysql" => fs::write(directory.path().join("url"), mysql::server::shared_url()).unwrap(),
            _ => {}
        }
        let database = Self::open(directory.path()).await;
        for statement in [
            "drop table if exists balance",
            "create table balance (cents bigint not null)",
            "insert into balance values (100)",
        ] {
            match &database {
                Self::Sqlite(_, pool) => drop(pool.execute(statement).await.unwrap()),
                Self::Postgres(_, pool) => drop(pool.execute(statement).await.unwrap()),
                Self::MySql(_, pool) => drop(pool.execute(statement).await.unwrap()),
            }
        }
        (directory, database)
    }

    fn locker(&self) -> Locker {
        match self {
            Self::Sqlite(store, _) => Locker::new(store.clone()),
            Self::Postgres(store, _) => Locker::new(store.clone()),
            Self::MySql(store, _) => Locker::new(store.clone()),
        }
    }

    async fn read(&self) -> i64 {
        let read = "select cents from balance";
        match self {
            Self::Sqlite(_, pool) => sqlx::query_scalar(read).fetch_one(pool).await.unwrap(),
            Self::Postgres(_, pool) => sqlx::query_scalar(read).fetch_one(pool).await.unwrap(),
            Self::MySql(_, pool) => sqlx::query_scalar(read).fetch_one(pool).await.unwrap(),
        }
    }

    /// Writes in a transaction, which pins the lock if `pins` is set.
    async fn write(
        &self,
        cents: i64,
        guard: &Guard,
        pins: bool,
        then: impl AsyncFnOnce(),
    ) -> Result<(), LockError> {
        // A macro, because the three transactions have different types.
        macro_rules! write_in {
            ($store:ident, $transaction:expr) => {{
                let mut transaction = $transaction.await.unwrap();
                let write = sqlx::AssertSqlSafe(format!("update balance set cents = {cents}"));
                transaction.execute(write).await.unwrap();
                if pins {
                    $store.pin(&guard.held(), &mut transaction).await?;
                }
                then().await;
                transaction.commit().await.unwrap();
            }};
        }
        match self {
            Self::Sqlite(store, pool) => write_in!(store, pool.begin_with("begin immediate")),
            Self::Postgres(store, pool) => write_in!(store, pool.begin()),
            Self::MySql(store, pool) => write_in!(store, pool.begin()),
        }
        Ok(())
    }
}

/// Runs in the child: adds one cent.
async fn deposit(directory: &Path, stop: StopPoint) {
    let database = Database::open(directory).await;
    let locker = database.locker();
    // A guard does not interrupt its holder when the lock is lost. Only the pin prevents the write.
    let guard = locker.lock("balance").expires(EXPIRES).acquire().await.unwrap();
    let cents = database.read().await;
    let pause = async || {
        write_file(directory, "waits", "");
        wait_for_file(directory, "go-on").await;
    };
    if stop != StopPoint::AfterPin {
        pause().await;
    }
    let then = async || {
        if stop == StopPoint::AfterPin {
            pause().await;
        }
    };
    let outcome = match database.write(cents + 1, &guard, stop != StopPoint::Unpinned, then).await {
        Ok(()) => "committed".to_owned(),
        Err(error) if error.is_lost() => format!("lost: {error}"),
        Err(error) => format!("failed: {error}"),
    };
    write_file(directory, "outcome", &outcome);
}

/// Stops a child at `stop`, lets its lock expire, and continues the child.
async fn run_scenario(kind: &str, stop: StopPoint) {
    let (directory, database) = Database::create(kind).await;
    let directory = directory.path();
    let child = ChildProcess::start(
        "pin::stopped::a_process_that_has_pinned_is_not_overtaken_in_sqlite",
        ROLE_ENV,
        directory.join(format!("{stop:?}")),
    );

    wait_for_file(directory, "waits").await;
    child.signal(Signal::STOP);
    // One of its threads may run for another moment, and would see the file too soon. So wait until all have stopped.
    waitpid(Some(Pid::from_child(&child.0)), WaitOptions::UNTRACED).unwrap();
    write_file(directory, "go-on", "");

    let locker = database.locker();
    if stop == StopPoint::AfterPin {
        // The child's transaction keeps the lock beyond its lease.
        let busy = locker.lock("balance").wait(4 * EXPIRES).acquire().await.unwrap_err();
        assert!(busy.is_retryable() && !busy.is_lost(), "{busy}");
        child.signal(Signal::CONT);
    }

    let guard = locker.lock("balance").expires(MINUTE).wait(MINUTE).acquire().await.unwrap();
    let cents = database.read().await;
    database.write(cents + 10, &guard, true, async || ()).await.unwrap();
    if stop != StopPoint::AfterPin {
        guard.release().await.unwrap();
        // The key is free again, so only the child's own pin can stop it.
        child.signal(Signal::CONT);
    }

    let outcome = wait_for_file(directory, "outcome").await;
    let cents = database.read().await;
    match stop {
        StopPoint::BeforePin => {
            assert!(outcome.starts_with("lost"), "{outcome}");
            assert_eq!(cents, 110);
        }
        // The child overwrote the other process's change with an old value. Pins exist to prevent that.
        StopPoint::Unpinned => assert_eq!((outcome.as_str(), cents), ("committed", 101)),
        StopPoint::AfterPin => assert_eq!((outcome.as_str(), cents), ("committed", 111)),
    }
}

#[tokio::test]
async fn an_overtaken_process_cannot_commit_in_sqlite() {
    run_scenario("sqlite", StopPoint::BeforePin).await;
    run_scenario("sqlite", StopPoint::Unpinned).await;
}

#[tokio::test]
async fn a_process_that_has_pinned_is_not_overtaken_in_sqlite() {
    // The children of all cases enter through this test.
    if let Some(part) = std::env::var_os(ROLE_ENV).map(PathBuf::from) {
        let stop = STOP_POINTS.into_iter().find(|stop| part.ends_with(format!("{stop:?}"))).unwrap();
        return deposit(part.parent().unwrap(), stop).await;
    }
    run_scenario("sqlite", StopPoint::AfterPin).await;
}

#[tokio::test]
async fn pinning_prevents_lost_updates_by_stopped_processes_in_mysql() {
    for stop in STOP_POINTS {
        run_scenario("mysql", stop).await;
    }
}

#[tokio::test]
async fn pinning_prevents_lost_updates_by_stopped_processes_in_postgres() {
    // The cases share their tables, so they run one after the other.
    for stop in STOP_POINTS {
        run_scenario("postgres", stop).await;
    }
}

//! SQLite files: the store rejects unsuitable ones without changing them, and notices changes to its own.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lockattr::store::custom::{Acquired, Lease, ListRequest, Owner, Renewed, Store};
use lockattr::store::{SqliteOptions, SqliteStore};
use lockattr::{LockError, Locker};
use lockattr_runtime::store::StoreExt as _;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{ConnectOptions as _, Executor as _};
use tempfile::TempDir;

use super::BEST_LEVEL;

pub(super) fn lease(key: &str) -> Lease {
    Lease::new(key, Owner::random(), Duration::from_secs(600))
}

/// `None` if the request has queued for so long that the store has refused it unsent, as on a slow machine.
async fn is_granted_if_sent(store: &SqliteStore, lease: &Lease) -> Option<bool> {
    match store.acquire_one(lease).await {
        Err(error) if !error.is_unknown() && error.source().unwrap().to_string().contains("overloaded") => {
            None
        }
        response => Some(matches!(response.unwrap(), Acquired::Granted { .. })),
    }
}

pub(super) async fn is_granted(store: &SqliteStore, lease: &Lease) -> bool {
    loop {
        if let Some(is_granted) = is_granted_if_sent(store, lease).await {
            return is_granted;
        }
    }
}

/// Connects to the file directly, as another program would.
async fn raw_connection(path: &Path) -> SqliteConnection {
    SqliteConnectOptions::new().filename(path).create_if_missing(true).connect().await.unwrap()
}

/// Every file of a directory, with its bytes.
pub(super) fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.is_file()).map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Asserts that opening the path fails with `words`, and changes nothing in its directory.
pub(super) async fn assert_open_fails(path: &Path, words: &str) {
    let directory = path.parent().unwrap();
    let before = directory.is_dir().then(|| contents(directory));
    let text = SqliteStore::open(path).await.expect_err("it must be refused").to_string();
    assert!(text.contains(words), "{text}");
    let after = directory.is_dir().then(|| contents(directory));
    assert!(after == before, "opening changed the directory of {}", path.display());
}

/// Creates a valid lock file, and closes it.
pub(super) async fn create_lock_file(path: &Path) {
    let store = SqliteStore::open(path).await.unwrap();
    assert!(is_granted(&store, &lease("k")).await);
    drop(store);
    while path.with_extension("db-wal").exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn patch(path: &Path, offset: usize, bytes: &[u8]) {
    let mut content = fs::read(path).unwrap();
    content[offset..offset + bytes.len()].copy_from_slice(bytes);
    fs::write(path, content).unwrap();
}

#[tokio::test]
async fn a_file_that_is_not_a_database_is_left_unchanged() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("notes.txt");
    fs::write(&path, "milk, eggs, and more text than a header of a database has: ".repeat(40)).unwrap();
    assert_open_fails(&path, "is not a SQLite database").await;
    fs::write(&path, "x").unwrap();
    assert_open_fails(&path, "is not a SQLite database").await;
}

#[tokio::test]
async fn a_database_of_another_application_is_left_alone() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("shop.db");
    let mut shop = raw_connection(&path).await;
    shop.execute("create table orders (id integer primary key); insert into orders values (1)")
        .await
        .unwrap();
    assert_open_fails(&path, "another application").await;
    // The database has a log beside it, with changes that are not in the file yet.
    shop.execute("pragma journal_mode = wal").await.unwrap();
    shop.execute("insert into orders values (2)").await.unwrap();
    assert_open_fails(&path, "another application").await;
    assert_eq!(contents(directory.path()).len(), 3);
}

#[tokio::test]
async fn other_schemas_and_corruption_get_distinct_errors() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    create_lock_file(&path).await;
    let good = fs::read(&path).unwrap();
    assert_eq!(&good[68..72], b"lkat");
    assert_eq!(good[18..20], [2, 2], "the write-ahead log is on");

    patch(&path, 60, &[0, 0, 0, 9]);
    assert_open_fails(&path, "schema version 9").await;
    fs::write(&path, &good).unwrap();
    patch(&path, 68, b"abcd");
    assert_open_fails(&path, "another application").await;
    for length in [600, 4096] {
        fs::write(&path, &good[..length]).unwrap();
        assert_open_fails(&path, "malformed").await;
    }
    fs::write(&path, &good).unwrap();
    assert!(SqliteStore::open(&path).await.is_ok());
}

#[tokio::test]
async fn a_path_that_is_not_a_regular_file_is_rejected() {
    let directory = TempDir::new().unwrap();
    fs::create_dir(directory.path().join("sub")).unwrap();
    assert_open_fails(&directory.path().join("sub"), "is a directory").await;
    assert_open_fails(
        &directory.path().join("missing/locks.db"),
        "missing is not a directory; create it first",
    )
    .await;
    // Not a device: `/dev` changes during the test, as when `/dev/stdout` is a file.
    #[cfg(unix)]
    {
        let socket = directory.path().join("socket");
        drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
        assert_open_fails(&socket, "is not a regular file").await;
    }
    assert!(!directory.path().join("missing").exists());
    for (path, word) in
        [("", "not a valid file path"), (":memory:", "`memory:`"), ("a\0b", "not a valid file path")]
    {
        let text = SqliteStore::open(path).await.unwrap_err().to_string();
        assert!(text.contains(word), "{path:?}: {text}");
    }
}

#[tokio::test]
async fn concurrent_opens_create_the_file_once() {
    let directory = TempDir::new().unwrap();
    for round in 0..5 {
        let path = directory.path().join(format!("locks{round}.db"));
        if round % 2 == 1 {
            fs::write(&path, "").unwrap();
        }
        let mut opening = tokio::task::JoinSet::new();
        for _ in 0..8 {
            let path = path.clone();
            let options = SqliteOptions::new().busy_timeout(Duration::from_secs(60));
            opening.spawn(async move { options.open(path).await.unwrap() });
        }
        let stores = opening.join_all().await;
        assert!(is_granted(&stores[0], &lease("k")).await);
        for store in &stores[1..] {
            assert!(!is_granted(store, &lease("k")).await);
        }
    }
}

#[tokio::test]
async fn records_outlive_the_store_that_wrote_them() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let held = lease("k");
    assert!(is_granted(&SqliteStore::open(&path).await.unwrap(), &held).await);
    let store = SqliteStore::open(&path).await.unwrap();
    assert!(!is_granted(&store, &lease("k")).await);
    assert!(matches!(store.renew(&held).await.unwrap(), Renewed::Renewed { .. }));
}

#[tokio::test]
async fn an_interrupted_checkpoint_loses_no_lock() {
    let directory = TempDir::new().unwrap();
    let (path, copy) = (directory.path().join("locks.db"), directory.path().join("copy.db"));
    let store = SqliteStore::open(&path).await.unwrap();
    for n in 0..200 {
        assert!(is_granted(&store, &lease(&format!("{n:0>300}"))).await);
    }
    // A killed process leaves files like these: everything is in the log, and only the header's page is in the file.
    fs::copy(path.with_extension("db-wal"), copy.with_extension("db-wal")).unwrap();
    fs::copy(&path, &copy).unwrap();
    assert!(fs::metadata(&copy).unwrap().len() < 10 * 4096);
    patch(&copy, 28, &20_u32.to_be_bytes());
    drop(store);
    let reopened = SqliteStore::open(&copy).await.unwrap();
    assert_eq!(reopened.list(ListRequest::new("", None, 1000)).await.unwrap().len(), 200);
    assert!(!is_granted(&reopened, &lease(&format!("{:0>300}", 7))).await);
}

#[tokio::test]
async fn requests_time_out_on_a_locked_database_and_work_afterwards() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let store = SqliteOptions::new().busy_timeout(Duration::from_millis(200)).open(&path).await.unwrap();
    let mut shell = raw_connection(&path).await;
    shell.execute("begin immediate").await.unwrap();
    let requests: Vec<_> = (0..10).map(|n| lease(&n.to_string())).collect();
    let mut waiting = tokio::task::JoinSet::new();
    for request in requests.clone() {
        let store = store.clone();
        waiting.spawn(async move { store.acquire_one(&request).await });
    }
    let limit = Duration::from_secs(20);
    let responses = tokio::time::timeout(limit, waiting.join_all()).await.expect("none waits for ever");
    assert!(
        responses.iter().all(|response| response.as_ref().is_err_and(|error| !error.is_unknown())),
        "{responses:?}"
    );
    assert_eq!(store.inspect("0").await.unwrap(), None, "reading needs no write lock");
    shell.execute("rollback").await.unwrap();
    assert!(is_granted(&store, &requests[0]).await);
}

#[tokio::test]
async fn a_file_that_is_locked_while_it_is_opened_is_a_store_failure() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    create_lock_file(&path).await;
    let mut shell = raw_connection(&path).await;
    shell.execute("begin immediate").await.unwrap();
    let error = SqliteOptions::new().busy_timeout(Duration::from_millis(100)).open(&path).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    assert!(
        matches!(error, LockError::Store { .. }) && error.to_string().contains("another process"),
        "{error}"
    );
    shell.execute("rollback").await.unwrap();
    assert!(SqliteStore::open(&path).await.is_ok());
}

#[tokio::test]
async fn requests_of_one_process_wait_for_each_other_however_short_the_timeout() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let store = SqliteOptions::new().busy_timeout(Duration::ZERO).open(&path).await.unwrap();
    let mut waiting = tokio::task::JoinSet::new();
    for n in 0..50 {
        let store = store.clone();
        waiting.spawn(async move { is_granted(&store, &lease(&n.to_string())).await });
    }
    assert!(waiting.join_all().await.into_iter().all(|granted| granted));
}

#[tokio::test]
async fn a_renewal_does_not_wait_behind_all_other_requests() {
    const OTHERS: usize = 100;
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    // A busy machine may need a while for all of them.
    let store = SqliteOptions::new().busy_timeout(Duration::from_secs(60)).open(&path).await.unwrap();
    let held = lease("k");
    assert!(is_granted(&store, &held).await);
    let mut shell = raw_connection(&path).await;
    shell.execute("begin immediate").await.unwrap();
    let mut requests = tokio::task::JoinSet::new();
    for n in 0..OTHERS {
        let store = store.clone();
        requests.spawn(async move {
            // Sending a refused request again would change the order.
            let is_granted = is_granted_if_sent(&store, &lease(&n.to_string())).await?;
            assert!(is_granted);
            Some(None)
        });
    }
    requests.spawn(async move { Some(Some(store.renew(&held).await.unwrap())) });
    // Let all of them send their requests, in this order.
    for _ in 0..=OTHERS {
        tokio::task::yield_now().await;
    }
    shell.execute("rollback").await.unwrap();
    let responses = requests.join_all().await;
    let before =
        responses.iter().flatten().position(|response| matches!(response, Some(Renewed::Renewed { .. })));
    let sent = responses.iter().flatten().filter(|response| response.is_none()).count();
    // Two were in progress already, and after a stall the store may reject all the rest.
    let most = (sent / 2).max(2);
    assert!(before.is_some_and(|count| count <= most), "{before:?} of {sent} requests came first");
}

#[tokio::test]
async fn a_missing_table_or_a_damaged_record_is_an_error_not_busy() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let store = SqliteStore::open(&path).await.unwrap();
    let held = lease("k");
    assert!(is_granted(&store, &held).await);
    let mut shell = raw_connection(&path).await;
    shell.execute("update lockattr_lock set owner = x'0102'").await.unwrap();
    assert!(store.acquire_one(&lease("k")).await.is_err());
    assert!(store.release_one(&held, None).await.is_err());
    shell.execute("drop table lockattr_lock").await.unwrap();
    assert!(store.acquire_one(&lease("k")).await.is_err());
    assert!(store.renew(&held).await.is_err());
    let wait = Duration::from_secs(60);
    let started = std::time::Instant::now();
    let error = Locker::new(store).lock("k").wait(wait).acquire().await.unwrap_err();
    assert!(error.to_string().contains("no such table") && started.elapsed() < wait / 2, "{error}");
    assert!(!error.is_retryable(), "{error}");
}

#[tokio::test]
async fn audit_names_the_file_and_its_settings() {
    let directory = TempDir::new().unwrap();
    let store = SqliteStore::open(directory.path().join("locks.db")).await.unwrap();
    let audit = store.audit().await.unwrap();
    assert_eq!(audit.level, BEST_LEVEL);
    let text = &audit.findings[0].text;
    assert!(
        text.contains("locks.db") && text.contains("journal mode wal") && text.contains("synchronous 1"),
        "{text}"
    );
}

#[tokio::test]
async fn a_percent_encoded_url_opens_the_right_file() {
    let directory = TempDir::new().unwrap();
    // Windows does not allow `?` in a file name.
    let (name, encoded) =
        if cfg!(windows) { ("100% é#", "100%25%20é%23") } else { ("100% é?", "100%25%20é%3F") };
    let path = directory.path().join(name);
    let url = format!("sqlite://{}/{encoded}?busy_timeout=7", directory.path().display());
    let locker = Locker::connect(&url).await.unwrap();
    let guard = locker.lock("k").acquire().await.unwrap();
    assert!(path.is_file());
    assert!(!is_granted(&SqliteStore::open(&path).await.unwrap(), &lease("k")).await);
    guard.release().await.unwrap();
}

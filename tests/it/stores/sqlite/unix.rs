//! SQLite on Unix: permissions, notifications, and files that are deleted or replaced while open.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use lockattr::store::SqliteStore;
use lockattr::store::custom::{Released, Renewed, Store, Wake};
use lockattr_runtime::store::StoreExt as _;
use tempfile::TempDir;

use super::files::{assert_open_fails, contents, create_lock_file, is_granted, lease};
use crate::support::wait_for_wake;

/// Root may do anything, so the test runs itself again as `nobody` if it is root.
#[test]
fn a_file_that_may_not_be_written_is_refused() {
    const CHILD: &str = "LOCKATTR_TEST_UNPRIVILEGED";
    let directory = TempDir::new().unwrap();
    if rustix::process::geteuid().is_root() {
        use std::os::unix::process::CommandExt as _;
        let program = directory.path().join("tests");
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        // Copy in a separate process: a file that this one has open for writing is inherited by the children that other
        // tests start just then, and cannot be executed.
        let copied = Command::new("cp").arg(std::env::current_exe().unwrap()).arg(&program).status();
        assert!(copied.unwrap().success());
        let (_, test) =
            concat!(module_path!(), "::a_file_that_may_not_be_written_is_refused").split_once("::").unwrap();
        let output = Command::new(&program)
            .args(["--exact", test, "--nocapture"])
            .env(CHILD, "1")
            .uid(65534)
            .gid(65534)
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && printed.contains("1 passed"),
            "{printed}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        return;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        let path = directory.path().join("locks.db");
        create_lock_file(&path).await;
        set(&path, 0o000);
        let text = SqliteStore::open(&path).await.unwrap_err().to_string();
        assert!(text.contains("is not writable"), "{text}");
        set(&path, 0o222);
        let text = SqliteStore::open(&path).await.unwrap_err().to_string();
        assert!(text.contains("file and directory permissions"), "{text}");
        set(&path, 0o444);
        assert_open_fails(&path, "is not writable").await;
        set(&path, 0o644);
        let log = directory.path().join("locks.db-wal");
        fs::write(&log, "").unwrap();
        set(&log, 0o444);
        assert_open_fails(&path, "locks.db-wal is not writable").await;
        fs::remove_file(&log).unwrap();
        set(directory.path(), 0o555);
        assert_open_fails(&path, "is not writable").await;
        assert_open_fails(&directory.path().join("new.db"), "is not writable").await;
        set(directory.path(), 0o755);
        set(&path, 0o644);
        assert!(SqliteStore::open(&path).await.is_ok());
    });
}

#[tokio::test]
async fn each_key_has_one_holder_after_the_open_file_is_deleted() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let old = SqliteStore::open(&path).await.unwrap();
    let before = lease("k");
    assert!(is_granted(&old, &before).await);
    for file in contents(directory.path()).into_keys() {
        fs::remove_file(file).unwrap();
    }
    let new = SqliteStore::open(&path).await.unwrap();
    let after = lease("k");
    assert!(is_granted(&new, &after).await);
    // The first store's lock was deleted with the file, which the store notices at its next request.
    assert_eq!(old.renew(&before).await.unwrap(), Renewed::Lost);
    assert!(!is_granted(&old, &lease("k")).await);
    assert!(!is_granted(&new, &lease("k")).await);
    assert!(matches!(old.renew(&after).await.unwrap(), Renewed::Renewed { .. }));
    assert!(old.release_one(&after, None).await.is_ok());
    assert!(is_granted(&new, &lease("k")).await);
}

#[tokio::test]
async fn a_deleted_write_ahead_log_is_noticed_and_loses_no_lock() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let store = SqliteStore::open(&path).await.unwrap();
    let held = lease("k");
    assert!(is_granted(&store, &held).await);
    for end in ["db-wal", "db-shm"] {
        fs::remove_file(path.with_extension(end)).unwrap();
    }
    // Without the log, another process would create a new one, which lacks the grant.
    assert!(matches!(store.renew(&held).await.unwrap(), Renewed::Renewed { .. }));
    assert!(path.with_extension("db-wal").exists() && path.with_extension("db-shm").exists());
    assert!(!is_granted(&SqliteStore::open(&path).await.unwrap(), &lease("k")).await);
}

#[tokio::test]
async fn a_file_replaced_under_a_store_is_noticed() {
    let directory = TempDir::new().unwrap();
    let (path, other) = (directory.path().join("locks.db"), directory.path().join("other.db"));
    let elsewhere = lease("k");
    let store = SqliteStore::open(&path).await.unwrap();
    {
        let second = SqliteStore::open(&other).await.unwrap();
        assert!(is_granted(&second, &elsewhere).await);
    }
    while other.with_extension("db-wal").exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    fs::remove_file(path.with_extension("db-wal")).unwrap();
    fs::remove_file(path.with_extension("db-shm")).unwrap();
    fs::rename(&other, &path).unwrap();
    assert!(!is_granted(&store, &lease("k")).await);
    assert!(matches!(store.renew(&elsewhere).await.unwrap(), Renewed::Renewed { .. }));

    fs::remove_file(&path).unwrap();
    fs::write(&path, "something else entirely, with more than a hundred bytes: ".repeat(20)).unwrap();
    let error = store.acquire_one(&lease("k")).await.unwrap_err();
    assert!(!error.is_unknown());
    assert!(fs::read_to_string(&path).unwrap().starts_with("something else entirely"));
}

#[tokio::test]
async fn waiters_are_notified_without_an_extra_file_even_after_a_deletion() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("locks.db");
    let (holder, waiter) = (SqliteStore::open(&path).await.unwrap(), SqliteStore::open(&path).await.unwrap());
    let mut watch = waiter.watch().unwrap();
    for _ in 0..2 {
        wait_for_wake(&mut watch, &Wake::Missed).await;
        let job = lease("job");
        assert!(is_granted(&holder, &job).await && !is_granted(&waiter, &lease("job")).await);
        assert_eq!(holder.release_one(&job, None).await.unwrap(), Released::Released);
        wait_for_wake(&mut watch, &Wake::Freed("job".into())).await;
        let files = contents(directory.path());
        assert_eq!(files.len(), 3, "the database, its log and the index: {:?}", files.keys());
        // Delete the files. A store that only listens must not create them again.
        for file in files.keys() {
            fs::remove_file(file).unwrap();
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(contents(directory.path()).is_empty());
        assert!(is_granted(&holder, &lease("another")).await);
    }
}

/// The kernel sends no event for this. The effect is the same as that of a deletion which it reports too early.
#[tokio::test]
async fn waiters_are_notified_after_their_directory_was_replaced() {
    let directory = TempDir::new().unwrap();
    let (here, old) = (directory.path().join("here"), directory.path().join("old"));
    fs::create_dir(&here).unwrap();
    let waiter = SqliteStore::open(here.join("locks.db")).await.unwrap();
    let mut watch = waiter.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    fs::rename(&here, old).unwrap();
    fs::create_dir(&here).unwrap();
    let holder = SqliteStore::open(here.join("locks.db")).await.unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    let job = lease("job");
    assert!(is_granted(&holder, &job).await && !is_granted(&waiter, &lease("job")).await);
    assert_eq!(holder.release_one(&job, None).await.unwrap(), Released::Released);
    wait_for_wake(&mut watch, &Wake::Freed("job".into())).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs root for a mount namespace; run by ci/full.sh --all"]
async fn the_lone_mounted_file_of_a_container_is_refused() {
    const MOUNTED: &str = "LOCKATTR_TEST_MOUNTED";
    let Ok(path) = std::env::var(MOUNTED) else {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("locks.db");
        create_lock_file(&path).await;
        let script = r#"mount --bind "$LOCKATTR_TEST_MOUNTED" "$LOCKATTR_TEST_MOUNTED" && exec "$@""#;
        let mut child = Command::new("unshare");
        child.args(["--mount", "sh", "-c", script, "sh"]).arg(std::env::current_exe().unwrap());
        let output = child.args(["--ignored", "the_lone_mounted_file"]).env(MOUNTED, path).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
        return;
    };
    assert_open_fails(Path::new(&path), "mount the directory").await;

    let pool = sqlx::SqlitePool::connect_lazy(&format!("sqlite:{path}")).unwrap();
    let text = SqliteStore::beside(&pool).await.unwrap_err().to_string();
    assert!(text.contains("mount the directory") && text.contains("plus `.locks`"), "{text}");
    let beside = format!("{path}.locks");
    assert!(!Path::new(&beside).exists());
    SqliteStore::open(beside).await.unwrap();
}

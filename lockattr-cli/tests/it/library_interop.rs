//! The library and the CLI share one key space.

use std::future::pending;
use std::path::Path;
use std::time::Duration;

use lockattr::store::SqliteStore;
use lockattr::{LockError, Locker, distributed_lock};

use crate::support::{BINARY, STORE_FILE, User, exit_code, output_text, terminate};

#[distributed_lock(key = "nightly", locker = locker)]
async fn nightly(locker: &Locker, work: impl AsyncFnOnce()) -> Result<(), LockError> {
    work().await;
    Ok(())
}

#[tokio::test]
async fn a_locked_function_and_the_cli_exclude_each_other() {
    let user = User::new();
    assert!(user.lockattr("list").status().unwrap().success());
    let locker = Locker::new(SqliteStore::open(user.file(STORE_FILE)).await.unwrap());

    let run = || exit_code(user.lockattr("run --nonblock --key nightly -- true").status().unwrap());
    nightly(&locker, async || assert_eq!(run(), 1)).await.unwrap();
    assert_eq!(run(), 0);

    let running = user.start_holder("--key nightly", "started; exec sleep 1000");
    let error = nightly(&locker, async || unreachable!("the command has the lock")).await.unwrap_err();
    assert!(error.is_busy() && error.to_string().contains(&running.id().to_string()), "{error}");
    terminate(running);
    nightly(&locker, async || ()).await.unwrap();
}

#[tokio::test]
async fn the_cli_shows_a_settling_key_and_waits_for_it() {
    let user = User::new();
    assert!(user.lockattr("list").status().unwrap().success());
    let locker = Locker::new(SqliteStore::open(user.file(STORE_FILE)).await.unwrap());
    let call = locker.lock("nightly").max_hold(Duration::from_secs(3)).run(async |_| pending::<()>().await);
    assert!(call.await.unwrap_err().is_lost());
    locker.flush().await;

    let shown = output_text(&user.lockattr("show nightly").output().unwrap());
    assert!(shown.contains("nightly is settling") && !shown.contains("break"), "{shown}");
    assert!(user.lockattr("run --nonblock --key nightly -- true").status().unwrap().success());
}

#[test]
fn the_nightly_example_prints_the_expected_output() {
    let example = Path::new(BINARY).with_file_name("examples").join("nightly");
    let output = User::new().command(example).output().unwrap();
    let expected = "while the function runs, the command ends with Some(1)\n\
                    while the command runs, the function is busy: true\n\
                    then it runs\n";
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{}", output_text(&output));
}

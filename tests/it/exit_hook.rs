//! A process that exits waits briefly for its pending releases, and for nothing else.
//!
//! Each test runs itself again as a child process, which finds its directory in an environment variable.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use lockattr::lease::RecordState;
use lockattr::store::custom::{Feature, ReleaseRequest, Released, Store};
use lockattr::store::{Fault, FaultStore, MemoryStore, SqliteStore, StoreError, Verb};
use lockattr::{Locker, SimMachine};

use crate::children::{ChildProcess, wait_for_file, write_file};
use crate::fork::run_in_fork;

const DIRECTORY_ENV: &str = "LOCKATTR_TEST_DIRECTORY";
/// Without the hook, the process is gone before such a release reaches the store.
const SLOW_RELEASE: Fault = Fault::LateRequest(Duration::from_millis(100));
/// An exit that waits for a release in vain takes at least this long.
const FULL_WAIT: Duration = Duration::from_millis(900);
/// Far longer than the hook's limit, and shorter than a release is retried.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

struct Exit {
    is_key_held: bool,
}

fn child_directory() -> Option<PathBuf> {
    std::env::var_os(DIRECTORY_ENV).map(PathBuf::from)
}

async fn open_store(directory: &Path) -> SqliteStore {
    SqliteStore::open(directory.join("locks.db")).await.unwrap()
}

fn locker_with_release_fault(store: impl Store, fault: Fault) -> Locker {
    let store = FaultStore::new(store);
    store.faults().always(Verb::Release, fault);
    Locker::new(store)
}

/// Runs `test` in a child process, which must exit with 0.
async fn run_child(test: &str) -> Exit {
    let directory = tempfile::tempdir().unwrap();
    let mut child = ChildProcess::start(&format!("exit_hook::{test}"), DIRECTORY_ENV, directory.path());
    wait_for_file(directory.path(), "exiting").await;
    let started = Instant::now();
    while child.0.try_wait().unwrap().is_none() {
        assert!(started.elapsed() < EXIT_TIMEOUT, "the child does not exit");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(child.0.wait().unwrap().success());
    let record = Locker::new(open_store(directory.path()).await).inspect("k").await.unwrap();
    let is_key_held = record.is_some_and(|record| match record.state {
        // The store frees a settling key by itself.
        RecordState::Held { holder, .. } => !holder.is_settling(),
        _ => false,
    });
    Exit { is_key_held }
}

/// Sleeps in short steps. A busy machine stretches each of them, as it does the steps of an exit.
fn sleep_percent_of_full_wait(percent: u32) {
    for _ in 0..percent {
        std::thread::sleep(FULL_WAIT / 100);
    }
}

/// Aborts this process unless it exits before a wait for a stuck release would end.
fn require_prompt_exit() {
    std::thread::spawn(|| {
        sleep_percent_of_full_wait(75);
        eprintln!("the exit is delayed");
        std::process::abort();
    });
}

#[tokio::test]
async fn a_guard_dropped_before_main_returns_is_released() {
    let Some(directory) = child_directory() else {
        assert!(!run_child("a_guard_dropped_before_main_returns_is_released").await.is_key_held);
        return;
    };
    // The locker is dropped too, so only the release keeps it alive.
    let locker = locker_with_release_fault(open_store(&directory).await, SLOW_RELEASE);
    let _guard = locker.lock("k").acquire().await.unwrap();
    write_file(&directory, "exiting", "");
}

#[tokio::test]
async fn a_key_settles_beyond_the_exit() {
    let Some(directory) = child_directory() else {
        let directory = tempfile::tempdir().unwrap();
        let mut child =
            ChildProcess::start("exit_hook::a_key_settles_beyond_the_exit", DIRECTORY_ENV, directory.path());
        let started = Instant::now();
        assert!(child.0.wait().unwrap().success());
        // Without a `wait`, so it fails if the child has left its whole lease.
        Locker::new(open_store(directory.path()).await).lock("k").run(async |_| ()).await.unwrap();
        assert!(started.elapsed() > Duration::from_millis(3_900), "{:?}", started.elapsed());
        return;
    };
    let locker = Locker::new(open_store(&directory).await);
    let call =
        locker.lock("k").max_hold(Duration::from_secs(1)).run(async |_| std::future::pending::<()>().await);
    assert!(call.await.unwrap_err().is_lost());
}

#[tokio::test]
async fn a_leadership_dropped_before_an_exit_is_released() {
    let Some(directory) = child_directory() else {
        assert!(!run_child("a_leadership_dropped_before_an_exit_is_released").await.is_key_held);
        return;
    };
    let locker = locker_with_release_fault(open_store(&directory).await, SLOW_RELEASE);
    let mut leadership = locker.lock("k").campaign().unwrap();
    assert!(leadership.changed().await.unwrap().is_some());
    write_file(&directory, "exiting", "");
    drop(leadership);
    std::process::exit(0);
}

#[tokio::test]
async fn a_leader_keeps_its_lock_while_the_exit_waits_for_another_release() {
    let Some(directory) = child_directory() else {
        assert!(
            run_child("a_leader_keeps_its_lock_while_the_exit_waits_for_another_release").await.is_key_held
        );
        return;
    };
    let locker = locker_with_release_fault(open_store(&directory).await, SLOW_RELEASE);
    let mut leadership = locker.lock("k").campaign().unwrap();
    assert!(leadership.changed().await.unwrap().is_some());
    drop(locker.lock("other").acquire().await.unwrap());
    write_file(&directory, "exiting", "");
    std::process::exit(0);
}

#[tokio::test]
async fn a_held_lock_stays_held_and_does_not_delay_the_exit() {
    let Some(directory) = child_directory() else {
        let exit = run_child("a_held_lock_stays_held_and_does_not_delay_the_exit").await;
        assert!(exit.is_key_held);
        return;
    };
    let _guard = Locker::new(open_store(&directory).await).lock("k").acquire().await.unwrap();
    require_prompt_exit();
    write_file(&directory, "exiting", "");
    std::process::exit(0);
}

#[tokio::test]
async fn an_unreachable_store_delays_the_exit_only_briefly() {
    let Some(directory) = child_directory() else {
        assert!(run_child("an_unreachable_store_delays_the_exit_only_briefly").await.is_key_held);
        return;
    };
    let locker = locker_with_release_fault(open_store(&directory).await, Fault::Hang);
    let _guard = locker.lock("k").acquire().await.unwrap();
    write_file(&directory, "exiting", "");
}

#[tokio::test]
async fn a_release_that_a_shutdown_gave_up_on_does_not_delay_the_exit() {
    let Some(directory) = child_directory() else {
        run_child("a_release_that_a_shutdown_gave_up_on_does_not_delay_the_exit").await;
        return;
    };
    let locker = locker_with_release_fault(open_store(&directory).await, Fault::Hang);
    drop(locker.lock("k").acquire().await.unwrap());
    // The CLI cancels its shutdown like this.
    assert!(tokio::time::timeout(3 * FULL_WAIT, locker.shutdown(Duration::ZERO)).await.is_err());
    require_prompt_exit();
    write_file(&directory, "exiting", "");
}

#[tokio::test]
async fn a_guard_dropped_after_a_shutdown_gave_up_on_another_is_released() {
    let Some(directory) = child_directory() else {
        let exit = run_child("a_guard_dropped_after_a_shutdown_gave_up_on_another_is_released").await;
        assert!(!exit.is_key_held);
        return;
    };
    let store = FaultStore::new(open_store(&directory).await);
    let locker = Locker::new(store.clone());
    let _guard = locker.lock("k").acquire().await.unwrap();
    store.faults().always(Verb::Release, Fault::Hang);
    drop(locker.lock("other").acquire().await.unwrap());
    assert_eq!(locker.shutdown(Duration::ZERO).await.len(), 2);
    store.faults().always(Verb::Release, SLOW_RELEASE);
    write_file(&directory, "exiting", "");
}

#[tokio::test]
async fn a_simulated_locker_does_not_delay_the_exit() {
    let Some(directory) = child_directory() else {
        run_child("a_simulated_locker_does_not_delay_the_exit").await;
        return;
    };
    let locker = Locker::simulated(MemoryStore::new(), &SimMachine::new(1));
    drop(locker.lock("k").acquire().await.unwrap());
    require_prompt_exit();
    write_file(&directory, "exiting", "");
    std::process::exit(0);
}

/// Exits the process instead of releasing.
struct ExitingStore(SqliteStore);

impl Store for ExitingStore {
    lockattr::__forward_store!(0: info acquire renew inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::FinishCancelled && self.0.supports(feature)
    }

    async fn release(&self, _: &ReleaseRequest) -> Result<Released, StoreError> {
        tokio::task::yield_now().await;
        std::process::exit(0)
    }
}

#[tokio::test]
async fn an_exit_on_the_keeper_thread_does_not_hang() {
    let Some(directory) = child_directory() else {
        assert!(run_child("an_exit_on_the_keeper_thread_does_not_hang").await.is_key_held);
        return;
    };
    let guard = Locker::new(ExitingStore(open_store(&directory).await)).lock("k").acquire().await.unwrap();
    write_file(&directory, "exiting", "");
    drop(guard);
    std::future::pending::<()>().await;
}

#[test]
fn a_fork_does_not_wait_for_the_releases_of_its_parent() {
    if child_directory().is_none() {
        // The release never ends, so it would delay the exit of a process that other tests share.
        let test = "exit_hook::a_fork_does_not_wait_for_the_releases_of_its_parent";
        assert!(ChildProcess::start(test, DIRECTORY_ENV, "unused").0.wait().unwrap().success());
        return;
    }
    let locker = locker_with_release_fault(MemoryStore::new(), Fault::Hang);
    drop(locker.lock("k").acquire_blocking().unwrap());
    let code = run_in_fork(|| {
        require_prompt_exit();
        std::process::exit(7)
    });
    assert_eq!(code, Some(7));
}

fn exit_with_stuck_release(directory: &Path) -> ! {
    drop(
        locker_with_release_fault(MemoryStore::new(), Fault::Hang).lock("stuck").acquire_blocking().unwrap(),
    );
    write_file(directory, "exiting", "");
    std::process::exit(0)
}

#[tokio::test]
async fn an_exit_after_a_loss_is_not_delayed() {
    let Some(directory) = child_directory() else {
        run_child("an_exit_after_a_loss_is_not_delayed").await;
        return;
    };
    let request = Locker::new(MemoryStore::new()).lock("k").expires(FULL_WAIT / 3).renew(false);
    request.acquire().await.unwrap().held().lost().await;
    require_prompt_exit();
    exit_with_stuck_release(&directory);
}

#[tokio::test]
async fn an_exit_does_not_outlast_a_held_lease() {
    let Some(directory) = child_directory() else {
        run_child("an_exit_does_not_outlast_a_held_lease").await;
        return;
    };
    let request = Locker::new(MemoryStore::new()).lock("k").expires(FULL_WAIT / 4).renew(false);
    let _guard = request.acquire().await.unwrap();
    require_prompt_exit();
    exit_with_stuck_release(&directory);
}

#[tokio::test]
async fn a_lock_that_reached_its_max_hold_is_released() {
    let Some(directory) = child_directory() else {
        assert!(!run_child("a_lock_that_reached_its_max_hold_is_released").await.is_key_held);
        return;
    };
    let locker = locker_with_release_fault(open_store(&directory).await, SLOW_RELEASE);
    locker.lock("k").max_hold(FULL_WAIT / 9).acquire().await.unwrap().held().lost().await;
    write_file(&directory, "exiting", "");
}

#[tokio::test]
async fn a_release_that_starts_during_the_exit_does_not_prolong_it() {
    let Some(directory) = child_directory() else {
        run_child("a_release_that_starts_during_the_exit_does_not_prolong_it").await;
        return;
    };
    let late = locker_with_release_fault(MemoryStore::new(), Fault::Hang).lock("k").acquire().await.unwrap();
    let locker = locker_with_release_fault(MemoryStore::new(), Fault::LateRequest(FULL_WAIT * 2 / 5));
    drop(locker.lock("k").acquire().await.unwrap());
    require_prompt_exit();
    write_file(&directory, "exiting", "");
    std::thread::spawn(move || {
        sleep_percent_of_full_wait(25);
        drop(late);
    });
    std::process::exit(0);
}

#[tokio::test]
async fn no_call_starts_or_fails_while_the_exit_waits() {
    let Some(directory) = child_directory() else {
        assert!(!run_child("no_call_starts_or_fails_while_the_exit_waits").await.is_key_held);
        return;
    };
    let locker = Locker::new(open_store(&directory).await);
    let lock = || locker.lock("k");
    let many = locker.lock_many(["j", "k"]);
    for request in [lock(), lock().read(true), lock().permits(2), lock().once_per(EXIT_TIMEOUT), many] {
        std::thread::spawn(move || {
            std::thread::sleep(FULL_WAIT * 2 / 3);
            let _result = request.acquire_blocking();
            std::process::abort();
        });
    }
    exit_with_stuck_release(&directory);
}

#[tokio::test]
async fn an_exit_handler_from_before_the_first_lock_runs_after_the_wait_and_can_lock() {
    extern "C" fn handler() {
        let lock = async {
            let locker = Locker::new(open_store(&child_directory().unwrap()).await);
            std::mem::forget(locker.lock("k").acquire().await.unwrap());
        };
        std::thread::spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(lock)).join().unwrap();
    }
    let Some(directory) = child_directory() else {
        let test = "an_exit_handler_from_before_the_first_lock_runs_after_the_wait_and_can_lock";
        assert!(run_child(test).await.is_key_held);
        return;
    };
    // SAFETY: the handler is part of the executable, and does not call `exit`.
    assert_eq!(unsafe { libc::atexit(handler) }, 0);
    let locker = locker_with_release_fault(open_store(&directory).await, Fault::LateRequest(FULL_WAIT / 3));
    let _guard = locker.lock("k").acquire().await.unwrap();
    write_file(&directory, "exiting", "");
}

#[tokio::test]
async fn a_disabled_hook_does_not_delay_the_exit() {
    let Some(directory) = child_directory() else {
        run_child("a_disabled_hook_does_not_delay_the_exit").await;
        return;
    };
    lockattr::disable_exit_hook();
    require_prompt_exit();
    exit_with_stuck_release(&directory);
}

#[tokio::test]
async fn a_guard_dropped_by_a_later_exit_handler_is_released() {
    static GUARD: std::sync::Mutex<Option<lockattr::Guard>> = std::sync::Mutex::new(None);
    extern "C" fn handler() {
        std::thread::spawn(|| drop(GUARD.lock().unwrap().take())).join().unwrap();
    }
    let Some(directory) = child_directory() else {
        assert!(!run_child("a_guard_dropped_by_a_later_exit_handler_is_released").await.is_key_held);
        return;
    };
    // SAFETY: the handler is part of the executable, and does not call `exit`.
    assert_eq!(unsafe { libc::atexit(handler) }, 0);
    let other = Locker::new(MemoryStore::new());
    drop(other.lock("k").acquire().await.unwrap());
    other.shutdown(Duration::ZERO).await;
    let guard =
        locker_with_release_fault(open_store(&directory).await, SLOW_RELEASE).lock("k").acquire().await;
    *GUARD.lock().unwrap() = Some(guard.unwrap());
    write_file(&directory, "exiting", "");
}

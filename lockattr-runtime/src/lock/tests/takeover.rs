//! Takeover from a journal whose process is simulated to have died.

use std::cell::Cell;
use std::fs;
use std::path::PathBuf;

use super::*;
use crate::journal::Journal;
use crate::lease::Owner;
use crate::store::StoreExt as _;

/// A store and a takeover directory, which is removed on drop.
struct Machine {
    store: MemoryStore,
    directory: PathBuf,
    locker_count: Cell<u64>,
}

impl Machine {
    fn new() -> Self {
        let name = format!("lockattr-takeover-{}", Owner::random().as_uuid());
        Self { store: store(), directory: std::env::temp_dir().join(name), locker_count: Cell::new(0) }
    }

    fn locker(&self) -> Locker {
        // Lockers with one seed would generate the same owners.
        self.locker_count.set(self.locker_count.get() + 1);
        Locker::simulated(self.store.clone(), &SimMachine::new(self.locker_count.get()))
            .takeover_dir(&self.directory)
    }

    /// Acquires each of `keys` and leaves an unlocked journal of them, as a killed process does. Returns its path.
    async fn crash_holding(&self, keys: impl IntoIterator<Item = String>) -> PathBuf {
        let journal = Journal::create(&self.directory, "memory memory:").expect("the directory is usable");
        for key in keys {
            let mut lease = Lease::new(key, Owner::random(), 60 * SECOND);
            lease.holder = Arc::new(crate::lease::Holder::new("host", std::process::id(), ""));
            journal.add(std::slice::from_ref(&lease)).expect("the file is writable");
            assert!(matches!(self.store.acquire_one(&lease).await, Ok(Acquired::Granted { .. })));
        }

        let only_entry = |directory: &PathBuf| {
            fs::read_dir(directory).expect("it exists").next().expect("an entry").expect("readable").path()
        };
        let subdirectory = only_entry(&self.directory);
        let file = only_entry(&subdirectory);
        let link = self.directory.join("link");

        // Dropping the journal empties and unlinks its file. A second link preserves the inode, which the header names.
        fs::hard_link(&file, &link).expect("links are supported");
        let permissions = fs::metadata(&subdirectory).expect("it exists").permissions();
        let contents = fs::read(&file).expect("it is ours");
        drop(journal);
        fs::write(&link, contents).expect("it is ours");
        fs::create_dir_all(&subdirectory).expect("the directory is writable");
        fs::set_permissions(&subdirectory, permissions).expect("it is ours");
        fs::rename(&link, &file).expect("the directory is writable");
        file
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.directory));
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_callers_get_the_keys_of_a_dead_process_and_the_rest_is_released() {
    let machine = Machine::new();
    let file = machine.crash_holding((0..200).map(|number| format!("k{number}"))).await;
    let locker = machine.locker();
    let started = tokio::time::Instant::now();
    let (first, second, waiting) = tokio::join!(
        locker.lock("k0").acquire(),
        locker.lock("k100").acquire(),
        locker.lock("k199").wait(30 * SECOND).acquire(),
    );
    assert!(started.elapsed() < SECOND / 5, "{:?}", started.elapsed());
    drop([first, second, waiting].map(|guard| guard.expect("its holder is dead")));
    for number in 0..200 {
        wait_until_free(&locker, &format!("k{number}")).await;
    }
    assert!(!file.exists());
}

#[tokio::test(start_paused = true)]
async fn a_caller_with_a_lock_delay_or_without_takeover_leaves_a_dead_holder_alone() {
    let machine = Machine::new();
    machine.crash_holding(["k".to_owned()]).await;
    for locker in [machine.locker().lock_delay(SECOND), machine.locker().without_takeover()] {
        assert!(locker.lock("k").wait(SECOND).acquire().await.expect_err("it has not expired").is_busy());
    }
}

#[tokio::test(start_paused = true)]
async fn a_live_holder_keeps_its_lock() {
    let machine = Machine::new();
    let guard = machine.locker().lock("k").acquire().await.expect("it is free");
    assert!(machine.locker().lock("k").acquire().await.expect_err("it is held").is_busy());
    guard.release().await.expect("it was ours");
}

#[tokio::test(start_paused = true)]
async fn an_unusable_directory_fails_no_call() {
    let machine = Machine::new();
    fs::create_dir(&machine.directory).expect("it is new");
    let file = machine.directory.join("file");
    fs::write(&file, "").expect("the directory is writable");
    let locker = machine.locker().takeover_dir(file);
    drop(locker.lock("k").acquire().await.expect("it is free").detach().await.expect("it was ours"));
    assert!(locker.lock("k").acquire().await.expect_err("the ticket holds it").is_busy());
    assert!(locker.share_takeover_lock().expect("there is nothing to duplicate").is_none());
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_is_left_to_expire_leaves_the_journal() {
    let machine = Machine::new();
    let locker = machine.locker();
    let is_listed = |key: &str| {
        let only_entry =
            |path| fs::read_dir(path).expect("it exists").next().expect("an entry").expect("readable").path();
        let file = fs::read(only_entry(only_entry(machine.directory.clone()))).expect("it is ours");
        file.windows(key.len()).any(|bytes| bytes == key.as_bytes())
    };
    let body = async |_| std::future::pending::<()>().await;
    cancel_after(SECOND, locker.lock("expiring").on_cancel(crate::OnCancel::Expire).run(body)).await;
    assert!(!is_listed("expiring"));
    cancel_after(SECOND, locker.lock("finishing").run_to_completion(body)).await;
    assert!(is_listed("finishing"));
}

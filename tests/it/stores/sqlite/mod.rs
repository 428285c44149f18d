//! The SQLite store: the conformance suite, and what is specific to it.

mod files;
mod reboots;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use lockattr::store::Level;

/// Outside Linux, leases follow the wall clock.
const BEST_LEVEL: Level = if cfg!(target_os = "linux") { Level::P2 } else { Level::P1 };

macro_rules! suite {
    (watch: $watch:tt) => {
        lockattr::conformance! {
            name: suite,
            open: |storage| async move {
                let directory = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("conformance");
                std::fs::create_dir_all(&directory).unwrap();
                lockattr::store::SqliteStore::open(directory.join(format!("{storage}.db"))).await.unwrap()
            },
            supports: {
                shared: yes,
                permits: yes,
                atomic_many: yes,
                keep: yes,
                once_per: yes,
                token_blocks: yes,
                token_floor: yes,
                watch: $watch,
                one_step: yes,
                queue: "waiters poll",
                any_executor: yes,
                processes: yes,
                fresh_clients: yes,
                waitlist: yes,
                recent_runs: yes,
            }
        }
    };
}

#[cfg(unix)]
suite!(watch: yes);
#[cfg(not(unix))]
suite!(watch: "waiters poll");

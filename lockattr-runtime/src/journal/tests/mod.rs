//! What the journal's tests share.

mod format;
mod live;
mod scan;
mod sweep;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process;
use std::time::Duration;

use rustix::fs::FlockOperation;
use tempfile::TempDir;

use super::directory::{Directory, random_file_name};
use super::format::encode_slot;
use super::identity::Identity;
use super::{DeadJournal, Journal};
use crate::lease::{Lease, Owner};

const STORE: &str = "store";
/// The ID of a process that the tests only pretend to have run.
const PID: u32 = 0;
const NO_KEYS: [&str; 0] = [];

struct Fixture {
    directory: Directory,
    identity: Identity,
    temp: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let directory = Directory::create(&temp.path().join("journals")).unwrap();
        Self { directory, identity: Identity::new(STORE).unwrap(), temp }
    }

    fn journal(&self) -> Journal {
        Journal::create(&self.directory.path, STORE).unwrap()
    }

    /// Creates the first journal of this process, and returns its path too.
    fn journal_with(&self, leases: &[Lease]) -> (Journal, PathBuf) {
        let journal = self.journal();
        journal.add(leases).unwrap();
        let mut entries = fs::read_dir(self.directory.subdirectory_path(process::id())).unwrap();
        (journal, entries.next().unwrap().unwrap().path())
    }

    fn empty_file(&self, pid: u32) -> (File, PathBuf) {
        let name = random_file_name();
        let (_, file) = self.directory.create_file(pid, &name).unwrap();
        (file, self.directory.subdirectory_path(pid).join(name))
    }

    /// Writes what a killed process leaves behind.
    fn dead_file(&self, pid: u32, keys: &[&str]) -> PathBuf {
        self.dead_file_of(&self.identity, pid, keys)
    }

    fn dead_file_of(&self, identity: &Identity, pid: u32, keys: &[&str]) -> PathBuf {
        let (mut file, path) = self.empty_file(pid);
        let header = identity.header_for(&file).unwrap();
        file.write_all(&header.encode()).unwrap();
        for key in keys {
            file.write_all(&encode_slot(&lease(key)).unwrap()).unwrap();
        }
        path
    }

    /// The keys that a new process would take over.
    fn recoverable_keys(&self) -> Vec<String> {
        keys(&self.journal().find_dead(None))
    }
}

fn lease(key: &str) -> Lease {
    Lease::new(key, Owner::random(), Duration::from_secs(60))
}

fn keys(found: &[DeadJournal]) -> Vec<String> {
    let leases = found.iter().flat_map(|dead| &dead.leases).flat_map(|leases| leases.iter());
    let mut keys: Vec<String> = leases.map(|lease| lease.key.to_string()).collect();
    keys.sort();
    keys
}

/// Drops the lock and leaves the file, as a death does.
fn unlock(journal: &Journal) {
    rustix::fs::flock(journal.share_lock().unwrap(), FlockOperation::Unlock).unwrap();
}

fn open_for_writing(path: &Path) -> File {
    File::options().write(true).open(path).unwrap()
}

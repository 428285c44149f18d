//! Finds the journals of dead processes.

use std::collections::HashMap;
use std::fs::File;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::directory::Directory;
use super::format::FileId;
use super::identity::{self, Identity};
use crate::lease::Lease;
use crate::rt::fork::ForkGuard;
use crate::rt::sync::Mutex;
use crate::time::Moment;

const MIN_FULL_SCAN_DELAY: Duration = Duration::from_millis(100);
/// Keeps full scans below 2% of a core, however many processes there are.
const DELAY_PER_SCAN_TIME: u32 = 50;

/// The leases that a process had listed when it died. If this is dropped, a later scan finds them again.
///
/// It keeps no descriptor open, since a death is final and there may be thousands.
#[derive(Debug)]
pub(crate) struct DeadJournal {
    /// Each owner's leases, with the keys in byte order.
    pub(crate) leases: Vec<Arc<[Lease]>>,
    fork_guard: ForkGuard,
    directory: Directory,
    pid: u32,
    file_name: String,
    _claim: Arc<()>,
}

impl DeadJournal {
    pub(crate) fn remove_file(self) {
        if !self.fork_guard.is_forked() {
            self.directory.remove_file(self.pid, &self.file_name);
        }
    }
}

#[derive(Debug)]
pub(super) struct Scanner {
    directory: Directory,
    pub(super) identity: Mutex<Identity>,
    /// The files for which a [`DeadJournal`] exists. Weak references let that be dropped without taking a mutex.
    claims: Mutex<HashMap<FileId, Weak<()>>>,
    /// [`Moment::NEVER`] while a full scan runs.
    pub(super) next_full_scan: Mutex<Moment>,
}

impl Scanner {
    pub(super) fn new(directory: Directory, identity: Identity) -> Self {
        Self {
            directory,
            identity: Mutex::new(identity),
            claims: Mutex::default(),
            next_full_scan: Mutex::new(Moment::from_nanos(0)),
        }
    }

    pub(super) fn scan_all(&self) -> Vec<DeadJournal> {
        let start = Moment::now();
        {
            let mut next_full_scan = self.next_full_scan.lock();
            if start < *next_full_scan {
                return Vec::new();
            }
            *next_full_scan = Moment::NEVER;
        }
        let found = self.directory.pids().into_iter().flat_map(|pid| self.scan_process(pid)).collect();
        let end = Moment::now();
        *self.next_full_scan.lock() = end + delay_after(end.since(start));
        found
    }

    pub(super) fn scan_process(&self, pid: u32) -> Vec<DeadJournal> {
        let mut found = Vec::new();
        let Ok(subdirectory) = self.directory.open_subdirectory(pid) else { return found };
        for file_name in subdirectory.file_names() {
            let Ok(file) = subdirectory.open_file(&file_name) else { continue };
            let Some(claim) = self.claim_if_dead(&file) else { continue };
            let Some(leases) = identity::read_leases(&file) else { continue };
            let directory = self.directory.clone();
            let dead = DeadJournal {
                leases,
                fork_guard: ForkGuard::new(),
                directory,
                pid,
                file_name,
                _claim: claim,
            };
            if dead.leases.is_empty() {
                dead.remove_file();
            } else {
                found.push(dead);
            }
        }
        found
    }

    fn claim_if_dead(&self, file: &File) -> Option<Arc<()>> {
        // The header comes first: a file without one may be new, and its creator's attempt to lock it must not fail.
        let header = identity::read_header(file)?;
        if !identity::try_lock_shared(file) || header != self.identity.lock().header_for(file).ok()? {
            return None;
        }
        let mut claims = self.claims.lock();
        if claims.get(&header.file_id).is_some_and(|claim| claim.strong_count() > 0) {
            return None;
        }
        if claims.len() == claims.capacity() {
            claims.retain(|_, claim| claim.strong_count() > 0);
        }
        let claim = Arc::new(());
        claims.insert(header.file_id, Arc::downgrade(&claim));
        Some(claim)
    }
}

pub(super) fn delay_after(scan_time: Duration) -> Duration {
    scan_time.saturating_mul(DELAY_PER_SCAN_TIME).max(MIN_FULL_SCAN_DELAY)
}

//! The journal of the running process.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;
use std::{io, mem, process};

use super::directory::{self, Directory, Subdirectory};
use super::format::{self, FREE_SLOT, MAX_SLOTS};
use super::identity::{self, Identity};
use super::scan::{DeadJournal, Scanner};
use super::sweep;
use crate::lease::{Lease, Owner};
use crate::rt::fork::ForkGuard;
use crate::rt::sync::Mutex;

/// A locked file that lists this process's leases in one store.
///
/// In a forked child it does nothing: the file is the parent's, and a thread that is gone may hold a mutex.
#[derive(Debug)]
pub(crate) struct Journal {
    fork_guard: ForkGuard,
    directory: Directory,
    pid: u32,
    file_name: String,
    /// Read-only, so that a child process that shares the lock cannot write.
    locked_file: Arc<File>,
    pub(super) writer: Mutex<Writer>,
    pub(super) scanner: Scanner,
}

#[derive(Debug)]
pub(super) struct Writer {
    pub(super) file: File,
    /// The slots that may hold each owner's leases.
    slots: HashMap<Owner, Vec<usize>>,
    free_slots: Vec<usize>,
    slot_count: usize,
    is_invalidated: bool,
}

impl Journal {
    /// Creates an empty journal, and `directory` if needed.
    pub(crate) fn create(directory: &Path, store_id: &str) -> io::Result<Self> {
        let identity = Identity::new(store_id)?;
        let directory = Directory::create(directory)?;
        let (pid, file_name) = (process::id(), directory::random_file_name());
        let (subdirectory, file) = directory.create_file(pid, &file_name)?;
        let locked_file = lock_and_write_header(&subdirectory, &file_name, &file, &identity)
            .inspect_err(|_| directory.remove_file(pid, &file_name))?;
        let writer = Writer {
            file,
            slots: HashMap::new(),
            free_slots: Vec::new(),
            slot_count: 0,
            is_invalidated: false,
        };
        Ok(Self {
            fork_guard: ForkGuard::new(),
            scanner: Scanner::new(directory.clone(), identity),
            directory,
            pid,
            file_name,
            locked_file: Arc::new(locked_file),
            writer: Mutex::new(writer),
        })
    }

    /// Assigns a journal that has no leases yet to another store.
    pub(crate) fn set_store(&self, store_id: &str) -> io::Result<()> {
        let (identity, writer) = (Identity::new(store_id)?, self.writer.lock());
        *self.scanner.identity.lock() = identity;
        writer.file.write_all_at(&identity.header_for(&writer.file)?.encode(), 0)
    }

    /// Lists one owner's leases. After an error some may be listed, so the owner must still be removed.
    pub(crate) fn add(&self, leases: &[Lease]) -> io::Result<()> {
        if self.fork_guard.is_forked() {
            return Ok(());
        }
        let mut writer = self.writer.lock();
        leases.iter().try_for_each(|lease| writer.add(lease))
    }

    /// Removes an owner whose leases are over, so that it does no harm if they remain listed.
    pub(crate) fn remove(&self, owner: Owner) {
        if !self.fork_guard.is_forked() {
            let _ = self.writer.lock().remove(owner);
        }
    }

    /// Removes an owner whose leases outlive the process, if necessary by giving up the whole journal.
    ///
    /// After an error, the leases may still be taken over.
    pub(crate) fn remove_or_invalidate(&self, owner: Owner) -> io::Result<()> {
        if self.fork_guard.is_forked() {
            return Ok(());
        }
        let mut writer = self.writer.lock();
        writer.remove(owner).or_else(|_| self.invalidate(&mut writer))
    }

    /// Returns a close-on-exec descriptor that keeps the journal alive for as long as any process has it open.
    pub(crate) fn share_lock(&self) -> io::Result<File> {
        if self.fork_guard.is_forked() {
            return Err(io::Error::other(
                "the journal belongs to the process from which this one was forked",
            ));
        }
        self.locked_file.try_clone()
    }

    /// Finds dead processes' journals of this store, except those for which a [`DeadJournal`] from here still exists.
    ///
    /// Without a `pid` it looks at all processes, and returns nothing if it last did so too recently.
    pub(crate) fn find_dead(&self, pid: Option<u32>) -> Vec<DeadJournal> {
        if self.fork_guard.is_forked() {
            return Vec::new();
        }
        match pid {
            Some(pid) => self.scanner.scan_process(pid),
            None => self.scanner.scan_all(),
        }
    }

    /// Removes some of the stale files in the directory.
    pub(crate) fn sweep(&self) {
        if !self.fork_guard.is_forked() {
            let identity = *self.scanner.identity.lock();
            sweep::sweep(&self.directory, &identity, SystemTime::now());
        }
    }

    /// Cleans up for a process that exits without dropping the journal. A later [`add`](Self::add) may fail.
    pub(crate) fn remove_file_if_empty(&self) {
        if self.fork_guard.is_forked() {
            return;
        }
        let mut writer = self.writer.lock();
        if writer.slots.is_empty() {
            let _ = self.invalidate(&mut writer);
        }
    }

    /// Makes sure that no lease is ever recovered from the file.
    fn invalidate(&self, writer: &mut Writer) -> io::Result<()> {
        if writer.is_invalidated {
            return Ok(());
        }
        // Unlinking alone would miss a file that has been renamed or has another link.
        let truncated = writer.file.set_len(0);
        self.directory.remove_file(self.pid, &self.file_name);
        if !self.locked_file.metadata().is_ok_and(|metadata| metadata.nlink() == 0) {
            truncated?;
        }
        writer.is_invalidated = true;
        writer.slots.clear();
        Ok(())
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        // A file that may still list leases must stay locked while this process lives, even as a forked child.
        if self.fork_guard.is_forked() || self.invalidate(&mut self.writer.lock()).is_err() {
            mem::forget(Arc::clone(&self.locked_file));
        }
    }
}

impl Writer {
    fn add(&mut self, lease: &Lease) -> io::Result<()> {
        if self.is_invalidated {
            return Err(io::Error::other("the journal has been removed"));
        }
        let block = format::encode_slot(lease)
            .ok_or_else(|| io::Error::other("the key is too long for the journal"))?;
        let index = match self.free_slots.pop() {
            Some(index) => index,
            None if self.slot_count < MAX_SLOTS => {
                self.slot_count += 1;
                self.slot_count - 1
            }
            None => return Err(io::Error::other(format!("the journal is full with {MAX_SLOTS} leases"))),
        };
        // Recorded first, since a write that fails may still have stored the lease.
        self.slots.entry(lease.owner).or_default().push(index);
        self.file.write_all_at(&block, format::slot_offset(index))
    }

    /// After an error the owner stays known, so that a second attempt cannot succeed without erasing it.
    fn remove(&mut self, owner: Owner) -> io::Result<()> {
        for index in self.slots.get(&owner).into_iter().flatten() {
            self.file.write_all_at(&FREE_SLOT, format::slot_offset(*index))?;
        }
        self.free_slots.extend(self.slots.remove(&owner).unwrap_or_default());
        Ok(())
    }
}

/// Returns the read-only description of `file` that holds the lock.
fn lock_and_write_header(
    subdirectory: &Subdirectory,
    name: &str,
    file: &File,
    identity: &Identity,
) -> io::Result<File> {
    let locked_file = subdirectory.open_file(name)?;
    locked_file.try_lock()?;
    // Some file systems grant every lock. There, a live process would look dead.
    if identity::try_lock_shared(file) {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the file system does not enforce file locks",
        ));
    }
    file.write_all_at(&identity.header_for(file)?.encode(), 0)?;
    Ok(locked_file)
}

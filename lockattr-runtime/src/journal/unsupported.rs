//! Stands in for the journal on systems other than Linux, where none can be created.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::lease::{Lease, Owner};

#[derive(Debug)]
pub(crate) struct Journal;

#[derive(Debug)]
#[allow(dead_code, reason = "never constructed on this system")]
pub(crate) struct DeadJournal {
    pub(crate) leases: Vec<Arc<[Lease]>>,
}

#[allow(clippy::unused_self, reason = "the signatures are those on Linux")]
impl Journal {
    pub(crate) fn create(_directory: &Path, _store_id: &str) -> io::Result<Self> {
        Err(unsupported())
    }

    pub(crate) fn set_store(&self, _store_id: &str) -> io::Result<()> {
        Err(unsupported())
    }

    pub(crate) fn add(&self, _leases: &[Lease]) -> io::Result<()> {
        Err(unsupported())
    }

    pub(crate) fn remove(&self, _owner: Owner) {}

    pub(crate) fn remove_or_invalidate(&self, _owner: Owner) -> io::Result<()> {
        Err(unsupported())
    }

    pub(crate) fn share_lock(&self) -> io::Result<File> {
        Err(unsupported())
    }

    pub(crate) fn find_dead(&self, _pid: Option<u32>) -> Vec<DeadJournal> {
        Vec::new()
    }

    pub(crate) fn sweep(&self) {}

    pub(crate) fn remove_file_if_empty(&self) {}
}

#[allow(clippy::unused_self, reason = "the signature is that on Linux")]
impl DeadJournal {
    pub(crate) fn remove_file(self) {}
}

fn unsupported() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "takeover needs Linux")
}

//! Decides whether a file is the very one that a process locked during this boot, and whether that process is dead.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{AtFlags, StatxFlags};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::format::{self, BLOCK_BYTES, FileId, Header, MAX_SLOTS};
use crate::lease::Lease;

/// The boot and the store to which a process's journal belongs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    pub(super) boot_id: Uuid,
    pub(super) store_hash: [u8; 32],
}

impl Identity {
    pub(super) fn new(store_id: &str) -> io::Result<Self> {
        const PATH: &str = "/proc/sys/kernel/random/boot_id";
        let text = fs::read_to_string(PATH)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot read {PATH}: {error}")))?;
        let boot_id =
            Uuid::parse_str(text.trim()).map_err(|_| io::Error::other(format!("{PATH} has no UUID")))?;
        Ok(Self { boot_id, store_hash: Sha256::digest(store_id.as_bytes()).into() })
    }

    /// The header that `file` has if it is a journal of this boot and store, and not a copy.
    pub(super) fn header_for(&self, file: &File) -> io::Result<Header> {
        let metadata = file.metadata()?;
        let birth_time = birth_time(file).unwrap_or_default();
        let file_id = FileId { device: metadata.dev(), inode: metadata.ino(), birth_time };
        Ok(Header { boot_id: self.boot_id, file_id, store_hash: self.store_hash })
    }
}

/// A live holder keeps its inode number from being reused, so a file system without birth times is safe too.
fn birth_time(file: &File) -> Option<Duration> {
    // `Metadata::created` always fails on musl, so programs with different C libraries would disagree.
    let status = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    if status.stx_mask & StatxFlags::BTIME.bits() == 0 {
        return None;
    }
    Some(Duration::new(status.stx_btime.tv_sec.try_into().ok()?, status.stx_btime.tv_nsec))
}

pub(super) fn read_header(file: &File) -> Option<Header> {
    let mut block = [0; BLOCK_BYTES];
    file.read_exact_at(&mut block, 0).ok()?;
    Header::decode(&block)
}

/// Returns `true` if no process has `file` as its journal. The lock lasts until `file` is closed.
pub(super) fn try_lock_shared(file: &File) -> bool {
    file.try_lock_shared().is_ok()
}

/// Reads the leases of a file on which [`try_lock_shared`] has succeeded.
///
/// Returns `None` for a file that is too large, or that its holder truncated or unlinked before giving up the lock.
pub(super) fn read_leases(file: &File) -> Option<Vec<Arc<[Lease]>>> {
    let metadata = file.metadata().ok()?;
    if metadata.nlink() == 0 || metadata.len() > format::slot_offset(MAX_SLOTS) {
        return None;
    }
    let start = format::slot_offset(0);
    let mut slots = vec![0; usize::try_from(metadata.len().checked_sub(start)?).ok()?];
    file.read_exact_at(&mut slots, start).ok()?;
    Some(format::decode_slots(&slots))
}

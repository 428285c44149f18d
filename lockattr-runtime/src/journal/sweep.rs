//! Removes the files that nobody will recover.
//!
//! A leader's file can be weeks old at its death, so the time of its last write does not tell how long it has been dead.
//! The first sweep that finds a file dead marks it by setting its modification time to the Unix epoch. The kernel records
//! when that happened as the status change time, and any later write clears the mark.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::directory::Directory;
use super::identity::{self, Identity};
use crate::lease::random_uuid;

pub(super) const RETENTION: Duration = Duration::from_hours(24);
/// The most subdirectories, and the most files, that one sweep opens.
pub(super) const MAX_ENTRIES: usize = 64;

pub(super) fn sweep(directory: &Directory, identity: &Identity, now: SystemTime) {
    let mut files_left = MAX_ENTRIES;
    for pid in take_from_random_point(directory.pids(), MAX_ENTRIES) {
        let Ok(subdirectory) = directory.open_subdirectory(pid) else { continue };
        for name in take_from_random_point(subdirectory.file_names(), files_left) {
            files_left -= 1;
            let is_stale = subdirectory.open_file(&name).and_then(|file| check_stale(&file, identity, now));
            if is_stale.unwrap_or(false) {
                subdirectory.remove_file(&name);
            }
        }
        directory.remove_subdirectory_if_empty(pid);
        if files_left == 0 {
            return;
        }
    }
}

/// Returns whether `file` can be removed, and marks it if it is found dead for the first time.
fn check_stale(file: &File, identity: &Identity, now: SystemTime) -> io::Result<bool> {
    let is_old = |time: SystemTime| now.duration_since(time).is_ok_and(|age| age > RETENTION);
    let metadata = file.metadata()?;
    let modified = metadata.modified()?;
    let header = identity::read_header(file);
    // An empty file may be about to be locked. One with another boot ID may be in use on another machine, whose locks
    // need not be visible here.
    if metadata.len() == 0 || header.is_some_and(|header| header.boot_id != identity.boot_id) {
        return Ok(is_old(modified) && identity::try_lock_shared(file));
    }
    if !identity::try_lock_shared(file) {
        return Ok(false);
    }
    if header.is_some() && identity::read_leases(file).is_some_and(|leases| leases.is_empty()) {
        return Ok(true);
    }
    if modified != UNIX_EPOCH {
        file.set_modified(UNIX_EPOCH)?;
        return Ok(false);
    }
    let marked = u64::try_from(metadata.ctime()).ok().map(Duration::from_secs);
    Ok(marked.and_then(|marked| UNIX_EPOCH.checked_add(marked)).is_some_and(is_old))
}

/// Starting at random lets successive sweeps get past the entries that stay.
fn take_from_random_point<T>(mut items: Vec<T>, count: usize) -> Vec<T> {
    if items.len() > count {
        let start = usize::try_from(random_uuid().as_fields().0).unwrap_or_default() % items.len();
        items.rotate_left(start);
        items.truncate(count);
    }
    items
}

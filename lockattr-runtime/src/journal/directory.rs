//! The names and permissions of journals. Owners are capabilities, so only their user may read or write them.
//!
//! Invariant: below the directory that the user named, no symbolic link is followed. Permissions are checked on open
//! descriptors, so that nothing can be swapped after its check.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, Mode, OFlags};

use crate::lease::random_uuid;

const DIRECTORY_MODE: u32 = 0o700;
const WRITABLE_BY_OTHERS: u32 = 0o022;
const FILE_MODE: u32 = 0o600;
/// Without `NONBLOCK`, opening a FIFO would wait for a writer.
const OPEN_FLAGS: OFlags =
    OFlags::CLOEXEC.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::NOCTTY);
const CREATE_ATTEMPTS: u32 = 100;

/// One user's part of the directory of journals.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    pub(super) uid: u32,
}

/// The journals of the processes with one ID.
#[derive(Debug)]
pub(super) struct Subdirectory {
    handle: File,
    uid: u32,
}

impl Directory {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        // The process may change its working directory later.
        let path = std::path::absolute(path)?;
        let is_new = !path.exists();
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&path)?;
        // Users who share a database share the directory beside it. Each one's subdirectories stay private.
        let parent_mode =
            path.parent().and_then(|parent| fs::metadata(parent).ok()).map_or(0, |parent| parent.mode());
        if is_new && parent_mode & WRITABLE_BY_OTHERS != 0 {
            let flags = OPEN_FLAGS | OFlags::RDONLY | OFlags::DIRECTORY;
            let handle = rustix::fs::open(&path, flags, Mode::empty())?;
            // This fails if another user has just created the directory, who then does the same.
            let _ = rustix::fs::fchmod(handle, Mode::from_raw_mode(parent_mode) | Mode::SVTX);
        }
        Ok(Self { path, uid: rustix::process::geteuid().as_raw() })
    }

    pub(super) fn subdirectory_path(&self, pid: u32) -> PathBuf {
        self.path.join(format!("{}-{pid}", self.uid))
    }

    /// The process IDs for which this user has a subdirectory.
    pub(super) fn pids(&self) -> Vec<u32> {
        let prefix = format!("{}-", self.uid);
        let entries = fs::read_dir(&self.path).into_iter().flatten().map_while(Result::ok);
        entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix(&prefix)?.parse().ok()).collect()
    }

    pub(super) fn open_subdirectory(&self, pid: u32) -> io::Result<Subdirectory> {
        let flags = OPEN_FLAGS | OFlags::RDONLY | OFlags::DIRECTORY;
        let handle = File::from(rustix::fs::open(self.subdirectory_path(pid), flags, Mode::empty())?);
        check_private(&handle.metadata()?, self.uid, DIRECTORY_MODE)?;
        Ok(Subdirectory { handle, uid: self.uid })
    }

    /// Creates an empty file, and opens it for writing.
    pub(super) fn create_file(&self, pid: u32, name: &str) -> io::Result<(Subdirectory, File)> {
        let mut attempts = 1;
        loop {
            match self.try_create_file(pid, name) {
                // Anyone may remove the subdirectory while it is empty.
                Err(error) if error.kind() == io::ErrorKind::NotFound && attempts < CREATE_ATTEMPTS => {
                    attempts += 1;
                }
                result => return result,
            }
        }
    }

    fn try_create_file(&self, pid: u32, name: &str) -> io::Result<(Subdirectory, File)> {
        match DirBuilder::new().mode(DIRECTORY_MODE).create(self.subdirectory_path(pid)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let subdirectory = self.open_subdirectory(pid)?;
        let flags = OPEN_FLAGS | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let file = rustix::fs::openat(&subdirectory.handle, name, flags, Mode::from_raw_mode(FILE_MODE))?;
        Ok((subdirectory, file.into()))
    }

    /// Removes a file, and its subdirectory if that is then empty. A failure leaves them to a later sweep.
    pub(super) fn remove_file(&self, pid: u32, name: &str) {
        if let Ok(subdirectory) = self.open_subdirectory(pid) {
            subdirectory.remove_file(name);
            self.remove_subdirectory_if_empty(pid);
        }
    }

    pub(super) fn remove_subdirectory_if_empty(&self, pid: u32) {
        let _ = fs::remove_dir(self.subdirectory_path(pid));
    }
}

impl Subdirectory {
    /// The names that [`random_file_name`] could have returned.
    pub(super) fn file_names(&self) -> Vec<String> {
        let entries = Dir::read_from(&self.handle).into_iter().flatten().map_while(Result::ok);
        entries
            .filter_map(|entry| entry.file_name().to_str().ok().map(str::to_owned))
            .filter(|name| {
                name.len() == 32 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            })
            .collect()
    }

    /// Opens a private regular file for reading.
    pub(super) fn open_file(&self, name: &str) -> io::Result<File> {
        let file =
            File::from(rustix::fs::openat(&self.handle, name, OPEN_FLAGS | OFlags::RDONLY, Mode::empty())?);
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("the journal is not a regular file"));
        }
        check_private(&metadata, self.uid, FILE_MODE)?;
        Ok(file)
    }

    pub(super) fn remove_file(&self, name: &str) {
        let _ = rustix::fs::unlinkat(&self.handle, name, AtFlags::empty());
    }
}

pub(super) fn random_file_name() -> String {
    random_uuid().simple().to_string()
}

fn check_private(metadata: &fs::Metadata, uid: u32, mode: u32) -> io::Result<()> {
    // A subdirectory inherits the set-group-ID bit, which gives nobody access.
    let (found_uid, found_mode) = (metadata.uid(), metadata.mode() & 0o777);
    if (found_uid, found_mode) == (uid, mode) {
        return Ok(());
    }
    let message = format!(
        "an entry has user {found_uid} and mode {found_mode:o} instead of user {uid} and mode {mode:o}"
    );
    Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
}

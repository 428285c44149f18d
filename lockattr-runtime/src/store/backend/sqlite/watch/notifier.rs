//! Notifies the processes of this machine of releases. The releasing process touches a file that all of them have open,
//! and the kernel reports that to the waiters.
//!
//! Invariant: the notifier never opens the file, because closing it would drop SQLite's locks on it. It creates no file
//! either, so there is nothing to clean up.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

#[cfg(target_os = "linux")]
use tokio::net::unix::pipe::Receiver;

use crate::store::backend::sqlite::connection::file::FileId;

/// How often to poll the file's modification time if inotify is unavailable.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Notifies all waiters by touching the file.
#[cfg(unix)]
pub(crate) fn notify_waiters_by_touching_file(file: &Path) {
    use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    // Set both the access and modification times, because only the file's owner may set just one of them. If the call
    // fails, waiters still find the release by polling.
    utimensat(CWD, file, &Timestamps { last_access: now, last_modification: now }, AtFlags::empty()).ok();
}

#[cfg(not(unix))]
pub(crate) fn notify_waiters_by_touching_file(_: &Path) {}

/// Waits for calls of `notify_waiters_by_touching_file` on one file. It receives every notification that is sent after its creation.
#[derive(Debug)]
pub(crate) struct FileTouchListener {
    file: PathBuf,
    file_id: FileId,
    last_modified: Option<SystemTime>,
    #[cfg(target_os = "linux")]
    inotify: Option<Inotify>,
}

#[cfg(target_os = "linux")]
#[derive(Debug)]
struct Inotify {
    receiver: Receiver,
    watch_descriptor: i32,
}

impl FileTouchListener {
    pub(crate) fn new((file, file_id): (PathBuf, FileId)) -> Self {
        Self {
            last_modified: modified_time(&file),
            #[cfg(target_os = "linux")]
            inotify: Inotify::new(&file),
            file_id,
            file,
        }
    }

    /// Waits for a notification. Usually also returns when the file is deleted.
    pub(crate) async fn notified(&mut self) {
        #[cfg(target_os = "linux")]
        if let Some(kernel) = &self.inotify {
            return kernel.wait_for_events().await;
        }
        self.poll_until_modified().await;
    }

    async fn poll_until_modified(&mut self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let touched = modified_time(&self.file);
            if touched != self.last_modified {
                self.last_modified = touched;
                return;
            }
        }
    }

    /// Whether the path still leads to the watched file.
    pub(crate) fn watches_current_file(&self) -> bool {
        #[cfg(target_os = "linux")]
        if let Some(kernel) = &self.inotify {
            return kernel.is_watching(&self.file);
        }
        std::fs::metadata(&self.file).is_ok_and(|metadata| FileId::of(&metadata) == self.file_id)
    }
}

fn modified_time(file: &Path) -> Option<SystemTime> {
    std::fs::metadata(file).and_then(|metadata| metadata.modified()).ok()
}

#[cfg(target_os = "linux")]
impl Inotify {
    /// Starts watching `file`. Returns `None` if that fails, for example because the user has too many inotify
    /// instances (`fs.inotify.max_user_instances`) or the kernel has no inotify.
    fn new(file: &Path) -> Option<Self> {
        use rustix::fs::inotify::{CreateFlags, init};
        let inotify = init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok()?;
        let watch = add_watch(&inotify, file)?;
        // An inotify descriptor can be read like a pipe, so tokio's pipe `Receiver` can wait for its events.
        Some(Self { receiver: Receiver::from_owned_fd_unchecked(inotify).ok()?, watch_descriptor: watch })
    }

    /// Waits for inotify events, and drains all pending ones as a single notification.
    async fn wait_for_events(&self) {
        let mut buffer = [0_u8; 1024];
        let mut is_notified = false;
        while !is_notified && self.receiver.readable().await.is_ok() {
            while self.receiver.try_read(&mut buffer).is_ok() {
                is_notified = true;
            }
        }
    }

    /// Whether the path `file` still leads to the watched file. This compares watch descriptors, which are unique per
    /// file and never reused. Comparing inode numbers would not work, because a new file may reuse that of a deleted
    /// one.
    fn is_watching(&self, file: &Path) -> bool {
        add_watch(&self.receiver, file) == Some(self.watch_descriptor)
    }
}

#[cfg(target_os = "linux")]
fn add_watch(inotify: impl std::os::fd::AsFd, file: &Path) -> Option<i32> {
    rustix::fs::inotify::add_watch(inotify, file, rustix::fs::inotify::WatchFlags::ATTRIB).ok()
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    /// Tests both mechanisms: `notifier` uses inotify, and `other` polls the modification time.
    #[tokio::test]
    async fn notifications_coalesce_and_a_deleted_file_is_detected() {
        let path = std::env::temp_dir().join(format!("lockattr-bell-{}", std::process::id()));
        std::fs::write(&path, "").unwrap();
        let file_id = || FileId::of(&std::fs::metadata(&path).unwrap());
        let (mut notifier, mut other) = (
            FileTouchListener::new((path.clone(), file_id())),
            FileTouchListener::new((path.clone(), file_id())),
        );
        for _ in 0..3 {
            // Modification times have a resolution of a few milliseconds, so wait until the next touch changes the
            // time.
            tokio::time::sleep(POLL_INTERVAL).await;
            notify_waiters_by_touching_file(&path);
            notify_waiters_by_touching_file(&path);
            notifier.notified().await;
            other.poll_until_modified().await;
        }
        let again = tokio::time::timeout(POLL_INTERVAL * 5, async {
            tokio::join!(notifier.notified(), other.poll_until_modified())
        });
        assert!(again.await.is_err() && notifier.watches_current_file());
        std::fs::remove_file(&path).unwrap();
        notifier.notified().await;
        other.poll_until_modified().await;
        assert!(!notifier.watches_current_file());
    }
}

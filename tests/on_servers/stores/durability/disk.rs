//! A disk whose syncs can be stalled.
//!
//! A seccomp filter reports each `fsync` and `fdatasync` to this process, and blocks it until it is let through. That
//! needs Linux 5.5, but neither root nor permission to trace. Unlike a preloaded library, it also works for Go.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::sync::{Arc, Mutex};
use std::thread;

use tokio::sync::Notify;

pub(super) struct Disk {
    listener: OwnedFd,
    /// The ids of the blocked syncs. `None` unless the disk is stalled.
    blocked: Mutex<Option<Vec<u64>>>,
    has_blocked: Notify,
}

impl Disk {
    /// Runs `start` on a new thread. The disk controls the syncs of all threads and processes that descend from it.
    pub(super) fn with<T: Send>(start: impl FnOnce() -> T + Send) -> (Arc<Self>, T) {
        let filtered = || {
            let listener = filter_syncs().expect("this needs seccomp's notifications, of Linux 5.5 or later");
            let disk = Arc::new(Self { listener, blocked: Mutex::default(), has_blocked: Notify::new() });
            let served = Arc::clone(&disk);
            thread::spawn(move || served.serve());
            (disk, start())
        };
        thread::scope(|scope| scope.spawn(filtered).join().unwrap())
    }

    /// Blocks every sync that begins from now on.
    pub(super) fn stall(&self) {
        self.blocked.lock().unwrap().get_or_insert_default();
    }

    pub(super) async fn wait_for_blocked_sync(&self) {
        while self.blocked.lock().unwrap().as_ref().is_none_or(Vec::is_empty) {
            self.has_blocked.notified().await;
        }
    }

    pub(super) fn resume(&self) {
        for id in self.blocked.lock().unwrap().take().unwrap_or_default() {
            self.let_through(id);
        }
    }

    fn serve(&self) {
        loop {
            // SAFETY: the structure consists of integers.
            let mut sync: libc::seccomp_notif = unsafe { std::mem::zeroed() };
            // SAFETY: this request writes one such structure.
            if unsafe {
                libc::ioctl(self.listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut sync)
            } != 0
            {
                // A signal has interrupted this call, or the sync, which then starts again.
                let error = io::Error::last_os_error();
                assert!(matches!(error.raw_os_error(), Some(libc::EINTR | libc::ENOENT)), "{error}");
                continue;
            }

            if let Some(blocked) = &mut *self.blocked.lock().unwrap() {
                blocked.push(sync.id);
                self.has_blocked.notify_one();
            } else {
                self.let_through(sync.id);
            }
        }
    }

    fn let_through(&self, id: u64) {
        let flags = u32::try_from(libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE).unwrap();
        let mut response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
        // SAFETY: this request reads one such structure. It fails harmlessly if a signal has interrupted the sync.
        unsafe { libc::ioctl(self.listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
    }
}

/// Installs the filter on this thread, and returns the file from which its syncs are received.
fn filter_syncs() -> io::Result<OwnedFd> {
    let step = |code: u32, k, jt| libc::sock_filter { code: code.try_into().unwrap(), jt, jf: 0, k };
    let skip_if =
        |call: libc::c_long, steps| step(libc::BPF_JMP | libc::BPF_JEQ, call.try_into().unwrap(), steps);
    let mut steps = [
        // Load the number of the system call.
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        skip_if(libc::SYS_fsync, 2),
        skip_if(libc::SYS_fdatasync, 1),
        step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        step(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: steps.len().try_into().unwrap(), filter: steps.as_mut_ptr() };

    // Without this, only root may install a filter.
    // SAFETY: the arguments are integers.
    if unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize) } != 0 {
        return Err(io::Error::last_os_error());
    }

    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    // SAFETY: the program outlives the call, which copies it.
    match unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the call has returned a new descriptor.
        listener => Ok(unsafe { OwnedFd::from_raw_fd(listener.try_into().unwrap()) }),
    }
}

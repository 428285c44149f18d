//! Runs part of a test in a forked child.
#![expect(unsafe_code, reason = "there is no safe way to fork")]

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

const CHILD_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `part` in a forked child, and returns its result as the child's exit code.
pub(crate) fn run_in_fork(part: impl FnOnce() -> u8) -> Option<i32> {
    // SAFETY: the child only runs `part`, which uses only what this thread can reach without a lock that another
    // thread may hold. Then it leaves with `_exit`, without destructors of the process.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "fork failed");
    if child == 0 {
        let code = std::panic::catch_unwind(std::panic::AssertUnwindSafe(part)).unwrap_or(u8::MAX);
        // SAFETY: `_exit` ends the child at once.
        unsafe { libc::_exit(code.into()) }
    }
    let started = Instant::now();
    let mut status = 0;
    // SAFETY: the child is ours and not yet waited for; `status` outlives the call.
    while unsafe { libc::waitpid(child, &raw mut status, libc::WNOHANG) } == 0 {
        if started.elapsed() > CHILD_TIMEOUT {
            // SAFETY: the child is ours and not yet waited for.
            unsafe { libc::kill(child, libc::SIGKILL) };
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    libc::WIFEXITED(status).then(|| libc::WEXITSTATUS(status))
}

pub(crate) fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

//! Forks a process that holds a guard, like programs that start others without `exec`.
#![allow(unsafe_code, reason = "there is no safe way to fork")]

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use lockattr::{Guard, LockError};

use crate::ways::Tools;

const PATIENCE: Duration = Duration::from_secs(5);

/// The child's exit codes.
const FINE: i32 = 0;
const STILL_HELD: i32 = 10;
const NOT_REFUSED: i32 = 11;

/// Forks the process. The child drops its copy of `guard` and tries to lock `key`. Returns the parent's guard.
pub(crate) fn fork(context: &Tools, guard: Guard, key: &str) -> Guard {
    // SAFETY: the child continues with one thread, takes no lock that another thread may have had, and ends with
    // `_exit`, so that nothing of the parent's is flushed or torn down twice. glibc keeps its allocator usable.
    let child = unsafe { libc::fork() };
    if child == 0 {
        let code = if guard.is_held() {
            STILL_HELD
        } else {
            drop(guard);
            let mut acquire = pin!(context.locker.lock(key).acquire());
            match acquire.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Err(LockError::Forked { .. })) => FINE,
                _ => NOT_REFUSED,
            }
        };
        // SAFETY: `_exit` does not return.
        unsafe { libc::_exit(code) }
    }
    match wait(child) {
        Some(FINE) => {}
        Some(STILL_HELD) => context.recorder.wrong("a forked child believes in its parent's lock"),
        Some(NOT_REFUSED) => context.recorder.wrong("a forked child was not refused a lock"),
        Some(code) => context.recorder.wrong(format!("a forked child ended with {code}")),
        None => context.recorder.wrong("a forked child hung"),
    }
    guard
}

/// The child's exit code, or a code for the signal that ended it. `None` means that the child hung and was killed.
fn wait(child: libc::pid_t) -> Option<i32> {
    let started = Instant::now();
    loop {
        let mut status = 0;
        // SAFETY: the status is ours, and no other code waits for this child.
        if unsafe { libc::waitpid(child, &raw mut status, libc::WNOHANG) } == child {
            return Some(if libc::WIFEXITED(status) {
                libc::WEXITSTATUS(status)
            } else {
                1000 + libc::WTERMSIG(status)
            });
        }
        if started.elapsed() > PATIENCE {
            // SAFETY: the child has not been waited for, so no other process can have its id.
            unsafe {
                libc::kill(child, libc::SIGKILL);
                libc::waitpid(child, &raw mut status, 0);
            }
            return None;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

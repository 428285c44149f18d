//! Forks a process that holds a guard, like programs that start others without `exec`.
#![allow(unsafe_code, reason = "there is no safe way to fork")]

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use lockattr::{Guard, LockError};

use crate::api::CallContext;

const CHILD_TIMEOUT: Duration = Duration::from_secs(5);

/// The child's exit codes.
const EXIT_OK: i32 = 0;
const EXIT_STILL_HELD: i32 = 10;
const EXIT_NOT_REJECTED: i32 = 11;

/// Forks the process. The child drops its copy of `guard` and tries to lock `key`. Returns the parent's guard.
pub(crate) fn fork_with_guard(context: &CallContext, guard: Guard, key: &str) -> Guard {
    // SAFETY: the child continues with one thread, takes no lock that another thread may have had, and ends with
    // `_exit`, so that nothing of the parent's is flushed or torn down twice. glibc keeps its allocator usable.
    let child = unsafe { libc::fork() };
    if child == 0 {
        let code = if guard.is_held() {
            EXIT_STILL_HELD
        } else {
            drop(guard);
            let mut acquire = pin!(context.locker.lock(key).acquire());
            match acquire.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Err(LockError::Forked { .. })) => EXIT_OK,
                _ => EXIT_NOT_REJECTED,
            }
        };
        // SAFETY: `_exit` does not return.
        unsafe { libc::_exit(code) }
    }

    match wait_for_child(child) {
        Some(EXIT_OK) => {}
        Some(EXIT_STILL_HELD) => {
            context.recorder.report_violation("a forked child believes in its parent's lock");
        }
        Some(EXIT_NOT_REJECTED) => context.recorder.report_violation("a forked child was not refused a lock"),
        Some(code) => context.recorder.report_violation(format!("a forked child ended with {code}")),
        None => context.recorder.report_violation("a forked child hung"),
    }
    guard
}

/// The child's exit code, or a code for the signal that ended it. `None` means that the child hung and was killed.
fn wait_for_child(child: libc::pid_t) -> Option<i32> {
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
        if started.elapsed() > CHILD_TIMEOUT {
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

//! Tries several servers concurrently, starting each attempt a fixed delay after the previous one. An unresponsive
//! server then costs only that delay, and the attempt on a slow server can still finish.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::timeout;

use crate::rt::future::BoxFuture;

pub(crate) struct StaggeredAttempts<'a, T> {
    attempts: Vec<BoxFuture<'a, T>>,
    running_count: usize,
    delay: Duration,
}

impl<'a, T> StaggeredAttempts<'a, T> {
    pub(crate) fn new(delay: Duration) -> Self {
        Self { attempts: Vec::new(), running_count: 0, delay }
    }

    /// Adds an attempt, which must have its own timeout.
    pub(crate) fn push(&mut self, attempt: impl Future<Output = T> + Send + 'a) {
        self.attempts.push(Box::pin(attempt));
    }

    /// Starts one more attempt now and another after each delay, and returns the output of the first one to finish.
    /// Returns `None` if no attempts are left or, unless `waits_for_all` is set, one delay after the last has started.
    pub(crate) async fn race_next(&mut self, waits_for_all: bool) -> Option<T> {
        while !self.attempts.is_empty() {
            self.running_count = self.attempts.len().min(self.running_count + 1);
            let finished = poll_fn(|cx| {
                let running = self.attempts[..self.running_count].iter_mut().enumerate();
                let mut polls =
                    running.map(|(at, attempt)| attempt.as_mut().poll(cx).map(|output| (at, output)));
                polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
            });
            if let Ok((at, output)) = timeout(self.delay, finished).await {
                drop(self.attempts.remove(at));
                self.running_count -= 1;
                return Some(output);
            }
            if !waits_for_all && self.running_count == self.attempts.len() {
                break;
            }
        }
        None
    }
}

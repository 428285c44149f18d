//! Measures stalls of the machine, during which a lease can expire through no fault of the library.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use lockattr::store::custom::Moment;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs `work`, and returns the longest time for which an otherwise idle thread was not scheduled meanwhile.
pub(crate) fn longest_during<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let mut longest = Duration::ZERO;
    let output = thread::scope(|scope| {
        let (_running, stopped) = mpsc::channel::<()>();
        let longest = &mut longest;
        scope.spawn(move || {
            let mut last = Moment::now();
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let now = Moment::now();
                *longest = now.since(last).saturating_sub(POLL_INTERVAL).max(*longest);
                last = now;
            }
        });
        work()
    });
    (output, longest)
}

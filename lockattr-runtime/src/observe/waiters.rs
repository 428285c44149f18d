//! The gauge of waiting tasks.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::counters;

/// A locker's number of waiting tasks, as last reported. Several lockers may share the gauge of one kind of store, so
/// each reports only the change in its own number.
#[derive(Debug, Default)]
pub(crate) struct WaiterGauge(AtomicUsize);

impl WaiterGauge {
    /// Updates the gauge to the locker's current number of waiting tasks, which `count` returns.
    pub(crate) fn report(&self, store: &'static str, count: impl Fn() -> usize) {
        if !cfg!(any(feature = "metrics-0-24", feature = "metrics-0-25")) {
            return;
        }
        let mut waiting = count();
        loop {
            counters::adjust_waiting_gauge(store, self.0.swap(waiting, Ordering::AcqRel), waiting);
            // Count again. Another task may have reported a newer number just before the swap above overwrote it.
            let now = count();
            if now == waiting {
                return;
            }
            waiting = now;
        }
    }
}

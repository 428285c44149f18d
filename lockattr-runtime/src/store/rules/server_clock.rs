//! The wall clock of a server that reports its time in whole seconds, as HTTP does.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

const MICROS_PER_SECOND: i64 = 1_000_000;

/// An estimate of a server's wall clock: the local wall clock, plus an offset that is adjusted only as far as the
/// server's responses require.
///
/// Clones share the estimate. See [`Cells::server_clock`](crate::store::Cells::server_clock).
#[derive(Clone, Debug, Default)]
pub struct ServerClock {
    offset_micros: Arc<AtomicI64>,
}

impl ServerClock {
    /// Adjusts the offset to agree with a response. `date` is the server's time in whole seconds, read at some point
    /// between the local times `sent` and `received`.
    pub fn adjust_to_response_date(&self, date: SystemTime, sent: SystemTime, received: SystemTime) {
        let min = unix_micros(date) - unix_micros(received);
        let max = unix_micros(date) + MICROS_PER_SECOND - unix_micros(sent);
        // `clamp` would panic if `min > max`, which happens if the local clock was set back during the request.
        let adjust = |offset: i64| offset.min(max).max(min);
        self.offset_micros.update(Ordering::Relaxed, Ordering::Relaxed, adjust);
    }

    /// The server's estimated time since 1970. It is not earlier than any `date` that was observed.
    #[must_use]
    pub fn now(&self) -> Duration {
        let now = unix_micros(SystemTime::now()) + self.offset_micros.load(Ordering::Relaxed);
        Duration::from_micros(now.try_into().unwrap_or_default())
    }
}

fn unix_micros(time: SystemTime) -> i64 {
    let since_1970 = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since_1970.as_micros().try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_skew_that_a_response_proves_shifts_the_clock() {
        let at = |millis| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
        for (date, offset_millis) in [(10_000, 0), (70_000, 59_400), (2_000, -7_500)] {
            let clock = ServerClock::default();
            clock.adjust_to_response_date(at(date), at(10_500), at(10_600));
            assert_eq!(clock.offset_micros.load(Ordering::Relaxed), offset_millis * 1000, "{date}");
        }
    }
}

//! The clocks of stores that run on this machine: a monotonic clock for expiry, and the wall clock for tokens, windows
//! and retention.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::server_clock::ServerClock;
use crate::time::Moment;

/// The monotonic and wall-clock times at one instant.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockReading {
    pub(crate) now: Moment,
    /// The time since the Unix epoch.
    pub(crate) wall: Duration,
}

#[cfg(feature = "testing")]
type ClockFn = std::sync::Arc<dyn Fn() -> (Moment, Duration) + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) enum Clock {
    /// The boot-time clock. Only on Linux do other processes read the same time from it.
    #[default]
    BootTime,
    /// Uses the wall clock for expiry too, on platforms where processes share no monotonic clock.
    Wall,
    /// The boot-time clock, and a server's wall clock.
    Server(ServerClock),
    #[cfg(feature = "testing")]
    Custom(ClockFn),
}

impl Clock {
    pub(crate) fn read(&self) -> ClockReading {
        let wall = || SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        match self {
            Self::BootTime => ClockReading { now: Moment::now(), wall: wall() },
            Self::Wall => {
                let wall = wall();
                ClockReading { now: Moment::default() + wall, wall }
            }
            Self::Server(server) => ClockReading { now: Moment::now(), wall: server.now() },
            #[cfg(feature = "testing")]
            Self::Custom(read) => {
                let (now, wall) = read();
                ClockReading { now, wall }
            }
        }
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

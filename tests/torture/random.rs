//! Seeded random numbers, so that the choices of a run can be repeated. The seed does not control scheduling.

#[path = "../../lockattr-runtime/src/rt/random.rs"]
mod splitmix;

use std::ops::Range;
use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        splitmix::next(&mut self.0)
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % (end.max(1) as u64)).unwrap_or_default()
    }

    /// Returns true with a probability of `chance` percent.
    pub(crate) fn percent(&mut self, chance: u64) -> bool {
        self.next() % 100 < chance
    }

    /// A duration between these numbers of microseconds.
    pub(crate) fn micros(&mut self, range: Range<u64>) -> Duration {
        Duration::from_micros(range.start + self.next() % (range.end - range.start).max(1))
    }

    /// A random duration within this range of percentages of `whole`.
    pub(crate) fn fraction_of(&mut self, whole: Duration, percent: Range<u64>) -> Duration {
        let micros = u64::try_from(whole.as_micros()).unwrap_or(u64::MAX) / 100;
        self.micros(percent.start * micros..percent.end * micros)
    }
}

//! The queues that one call passes, which are its *stops*: its `once_per` lane if it has one, then the queue of each key.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{KeySet, Lane};

/// Every waiting task has one, so what is rare is boxed.
pub(super) struct Route {
    keys: KeySet,
    side_lane: Option<Box<Lane>>,
    /// The key's index for each stop, unless that is byte order. A call with a window has only one key.
    order: Option<Box<[u8; 256]>>,
}

impl Route {
    pub(super) fn new(keys: KeySet, lane: Lane) -> Self {
        Self { keys, side_lane: (lane != Lane::default()).then(|| Box::new(lane)), order: None }
    }

    pub(super) fn stops(&self) -> u8 {
        u8::try_from(self.keys.len()).unwrap_or(u8::MAX).saturating_add(self.window_stops())
    }

    pub(super) fn window_stops(&self) -> u8 {
        self.side_lane.as_ref().is_some_and(|lane| lane.window.is_some()).into()
    }

    pub(super) fn queue(&self, stop: u8) -> (&Arc<str>, Lane) {
        let lane = self.side_lane.as_deref().copied().unwrap_or_default();
        (&self.keys[self.index(stop)], Lane { window: lane.window.filter(|_| stop == 0), ..lane })
    }

    /// The index of the stop's key in byte order, by which the store names it.
    pub(super) fn index(&self, stop: u8) -> usize {
        let stop = stop.saturating_sub(self.window_stops());
        self.order.as_ref().map_or(stop, |order| order[usize::from(stop)]).into()
    }

    pub(super) fn stop_of(&self, index: usize) -> u8 {
        (self.window_stops()..self.stops()).find(|stop| self.index(*stop) == index).unwrap_or_default()
    }

    /// Moves these stops to the start.
    pub(super) fn promote(&mut self, stops: RangeInclusive<u8>) {
        let in_byte_order = || Box::new(std::array::from_fn(|index| u8::try_from(index).unwrap_or(u8::MAX)));
        let order = self.order.get_or_insert_with(in_byte_order);
        order[..=usize::from(*stops.end())].rotate_left(usize::from(*stops.start()));
    }
}

//! The queues that one call passes, called its *stops*: its `once_per` queue if it has one, then the queue of each key.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{KeySet, Lane};

/// Every waiting task has a route, so the rarely used fields are boxed.
pub(super) struct Route {
    keys: KeySet,
    side_lane: Option<Box<Lane>>,
    /// The key index for each stop; `None` means byte order. A call with a window has only one key.
    order: Option<Box<[u8; 256]>>,
}

impl Route {
    pub(super) fn new(keys: KeySet, class: Lane) -> Self {
        Self { keys, side_lane: (class != Lane::default()).then(|| Box::new(class)), order: None }
    }

    pub(super) fn stops(&self) -> u8 {
        u8::try_from(self.keys.len()).unwrap_or(u8::MAX).saturating_add(self.window_stops())
    }

    pub(super) fn window_stops(&self) -> u8 {
        self.side_lane.as_ref().is_some_and(|class| class.window.is_some()).into()
    }

    pub(super) fn queue(&self, stop: u8) -> (&Arc<str>, Lane) {
        let class = self.side_lane.as_deref().copied().unwrap_or_default();
        (&self.keys[self.index(stop)], Lane { window: class.window.filter(|_| stop == 0), ..class })
    }

    /// The index of the stop's key in byte order, which is how the store identifies it.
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

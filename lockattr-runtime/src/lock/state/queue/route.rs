//! The queues that one call passes, called its *stops*: its `once_per` queue if it has one, then the queue of each key.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{KeySet, QueueClass};

/// The sequence of queues that one call passes through. A position in the sequence is called a *stop*. Every waiting
/// task has a route, so the rarely used fields are boxed.
pub(super) struct QueueRoute {
    keys: KeySet,
    non_default_class: Option<Box<QueueClass>>,
    /// For each position in the route, the index of its key in `keys`. `None` means that the keys are visited in byte
    /// order. A call with a `once_per` window has only one key, so it is never reordered.
    order: Option<Box<[u8; 256]>>,
}

impl QueueRoute {
    pub(super) fn new(keys: KeySet, class: QueueClass) -> Self {
        Self {
            keys,
            non_default_class: (class != QueueClass::default()).then(|| Box::new(class)),
            order: None,
        }
    }

    pub(super) fn queue_count(&self) -> u8 {
        u8::try_from(self.keys.len()).unwrap_or(u8::MAX).saturating_add(self.window_queue_count())
    }

    pub(super) fn window_queue_count(&self) -> u8 {
        self.non_default_class.as_ref().is_some_and(|class| class.window.is_some()).into()
    }

    pub(super) fn queue_at(&self, stop: u8) -> (&Arc<str>, QueueClass) {
        let class = self.non_default_class.as_deref().copied().unwrap_or_default();
        (
            &self.keys[self.key_index_at(stop)],
            QueueClass { window: class.window.filter(|_| stop == 0), ..class },
        )
    }

    /// The index in `keys`, which are in byte order, of the key at position `stop`. The store identifies keys by this
    /// index.
    pub(super) fn key_index_at(&self, stop: u8) -> usize {
        let stop = stop.saturating_sub(self.window_queue_count());
        self.order.as_ref().map_or(stop, |order| order[usize::from(stop)]).into()
    }

    pub(super) fn position_of_key(&self, index: usize) -> u8 {
        let position =
            self.order.as_ref().and_then(|order| order.iter().position(|key| usize::from(*key) == index));
        u8::try_from(position.unwrap_or(index)).unwrap_or(u8::MAX).saturating_add(self.window_queue_count())
    }

    /// Reorders the route so that the queues at the positions `stops` come first.
    pub(super) fn move_to_start(&mut self, stops: RangeInclusive<u8>) {
        let in_byte_order = || Box::new(std::array::from_fn(|index| u8::try_from(index).unwrap_or(u8::MAX)));
        let order = self.order.get_or_insert_with(in_byte_order);
        order[..=usize::from(*stops.end())].rotate_left(usize::from(*stops.start()));
    }
}

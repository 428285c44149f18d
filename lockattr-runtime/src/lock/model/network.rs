//! Messages between the clients, the store and the register, which may be reordered, delayed, lost or duplicated.
//!
//! A lost message is one that is never delivered. A response that no client awaits is removed, since it would arrive on
//! an abandoned connection and have no effect.

use std::time::Duration;

use super::client::OwnerId;
use crate::time::Moment;

/// A message in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Message {
    Acquire {
        owner: OwnerId,
        awaited: bool,
        /// When it was sent, where the store has a queue.
        sent: Moment,
    },
    Renew {
        owner: OwnerId,
        ttl: Duration,
        awaited: bool,
    },
    /// The write of a body that has checked the lock, after a pause of any length.
    Write {
        token: u64,
        grant_number: u8,
    },
    Response {
        to: u8,
        response: Response,
    },
    /// A grant from the store's queue, in response to the request sent at `sent`.
    QueueGrant {
        owner: OwnerId,
        token: u64,
        grant_number: u8,
        sent: Moment,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Response {
    /// `is_repeat` is set if the store has returned this grant before.
    Granted {
        token: u64,
        remaining: Duration,
        grant_number: u8,
        is_repeat: bool,
    },
    Held {
        queued: bool,
    },
    Spent,
    Renewed {
        remaining: Duration,
    },
    Lost,
}

/// All messages in flight, sorted so that equal sets compare equal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Network(Vec<Message>);

impl Network {
    pub(super) fn send(&mut self, message: Message) {
        let at = self.0.partition_point(|other| *other < message);
        self.0.insert(at, message);
    }

    /// Removes one copy of `message`.
    pub(super) fn remove(&mut self, message: Message) {
        if let Ok(at) = self.0.binary_search(&message) {
            self.0.remove(at);
        }
    }

    /// Records that `client` no longer awaits a response. Its request may still arrive.
    pub(super) fn stop_awaiting(&mut self, client: u8) {
        for message in std::mem::take(&mut self.0) {
            match message {
                Message::Response { to, .. } if to == client => {}
                Message::Acquire { owner, awaited: true, sent: asked } if owner.client == client => {
                    self.send(Message::Acquire { owner, awaited: false, sent: asked });
                }
                Message::Renew { owner, ttl, awaited: true } if owner.client == client => {
                    self.send(Message::Renew { owner, ttl, awaited: false });
                }
                message => self.send(message),
            }
        }
    }

    /// Whether a queue grant for `next` is in flight.
    pub(super) fn carries_queue_grant(&self, next: OwnerId) -> bool {
        self.0.iter().any(|message| matches!(message, Message::QueueGrant { owner, .. } if *owner == next))
    }

    /// Whether the attempt that `sender` is awaiting has yet to reach the store.
    pub(super) fn carries_attempt(&self, sender: OwnerId) -> bool {
        self.0.iter().any(
            |message| matches!(message, Message::Acquire { owner, awaited: true, .. } if *owner == sender),
        )
    }

    /// Each message once.
    pub(super) fn distinct(&self) -> impl Iterator<Item = Message> + '_ {
        let mut last = None;
        self.0.iter().copied().filter(move |message| last.replace(*message) != Some(*message))
    }
}

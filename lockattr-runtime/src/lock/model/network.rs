//! Messages between clients, store and register: unordered, late, lost, doubled.
//!
//! A lost message is one that is never delivered. An answer that no client waits for is taken out, since its
//! delivery would do nothing: requests are answered on the connection that they came from.

use std::time::Duration;

use super::client::Name;
use crate::time::Moment;

/// A message on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Message {
    Acquire {
        owner: Name,
        awaited: bool,
        /// When it was sent, where the store has a queue.
        asked: Moment,
    },
    Renew {
        owner: Name,
        ttl: Duration,
        awaited: bool,
    },
    /// The write of a body that has checked the lock, after a pause of any length.
    Write {
        token: u64,
        grant: u8,
    },
    Answer {
        to: u8,
        answer: Answer,
    },
    /// The store's queue has granted the key, as an answer to a request that was sent at `asked`.
    Turn {
        owner: Name,
        token: u64,
        grant: u8,
        asked: Moment,
    },
}

/// An answer of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Answer {
    /// `grant` is the number of the store's grant; `again` if the client was told of it before.
    Granted {
        token: u64,
        remaining: Duration,
        grant: u8,
        again: bool,
    },
    Taken {
        queued: bool,
    },
    Spent,
    Renewed {
        remaining: Duration,
    },
    Lost,
}

/// All messages on their way, in no order but that of their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Network(Vec<Message>);

impl Network {
    pub(super) fn send(&mut self, message: Message) {
        let at = self.0.partition_point(|other| *other < message);
        self.0.insert(at, message);
    }

    /// Takes out one copy.
    pub(super) fn take(&mut self, message: Message) {
        if let Ok(at) = self.0.binary_search(&message) {
            self.0.remove(at);
        }
    }

    /// `client` does not wait for an answer any more. Its request may still arrive.
    pub(super) fn forget(&mut self, client: u8) {
        for message in std::mem::take(&mut self.0) {
            match message {
                Message::Answer { to, .. } if to == client => {}
                Message::Acquire { owner, awaited: true, asked } if owner.client == client => {
                    self.send(Message::Acquire { owner, awaited: false, asked });
                }
                Message::Renew { owner, ttl, awaited: true } if owner.client == client => {
                    self.send(Message::Renew { owner, ttl, awaited: false });
                }
                message => self.send(message),
            }
        }
    }

    /// Whether a client is being told that the store's queue has granted the key to `owner`.
    pub(super) fn hands_over(&self, next: Name) -> bool {
        self.0.iter().any(|message| matches!(message, Message::Turn { owner, .. } if *owner == next))
    }

    /// Whether the attempt whose answer `sender` awaits has yet to reach the store.
    pub(super) fn carries_attempt(&self, sender: Name) -> bool {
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

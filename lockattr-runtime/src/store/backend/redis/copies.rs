//! Waits until replicas have what a server has answered (`WAIT`).
//!
//! Invariants: the question goes over the connection of the answer, since it is about all that was written there before.
//! A connection has one such question at a time: until it is answered, the server answers nothing else there.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::{RedisError, Value};
use tokio::sync::Mutex;

use super::connection::Connection;
use super::error;
use super::link::Link;
use crate::error::{Duty, StoreError};
use crate::time::Moment;

/// The longest time from a request until replicas have its answer. The other requests of the connection are held up
/// meanwhile. The core gives an attempt a second at least, and would otherwise give up before it learns the reason.
const PATIENCE: Duration = Duration::from_millis(800);
/// The shortest time that replicas have, for a request that was held up by the question of another.
const LEAST: Duration = Duration::from_millis(50);

/// What is known of the replicas from the answers over one connection.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The number of answers that replicas must have.
    answers: AtomicU64,
    last: Mutex<Last>,
}

#[derive(Debug, Default)]
struct Last {
    /// The replicas have all answers up to this one.
    copied: u64,
    /// The last question was about the answers up to this one, and so many replicas had them.
    asked: (u64, u32),
}

impl Copies {
    /// How many replicas have all that the server has answered over `link` so far. Waits until there are `wanted`, or
    /// until `end`.
    async fn count(&self, link: &Link, wanted: u32, end: Moment) -> Result<u32, RedisError> {
        let number = self.answers.fetch_add(1, Ordering::AcqRel) + 1;
        loop {
            let mut last = self.last.lock().await;
            if last.copied >= number {
                return Ok(wanted);
            }
            let (asked, replicas) = last.asked;
            if last.copied < asked && Moment::now() >= end {
                // With one more question the caller would hear the reason too late.
                return Ok(replicas);
            }
            // Speaks for all who have had their answer by now, and saves them a question of their own.
            let upto = self.answers.load(Ordering::Acquire);
            // Not in short steps: each question is about the latest write, and behind that a slow replica always is.
            let time = Moment::now().until(end).max(LEAST);
            let time = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            let answer = link.ask(redis::cmd("WAIT").arg(wanted).arg(time)).await?;
            let replicas = redis::from_redis_value(answer)?;
            last.asked = (upto, replicas);
            if replicas >= wanted {
                last.copied = upto;
            }
        }
    }
}

/// What a script has answered.
pub(super) struct Answer {
    pub(super) value: Value,
    /// If replicas must have it: where it came from, and when it was asked for.
    from: Option<(Arc<Connection>, Arc<Link>, Moment)>,
}

impl Answer {
    /// `sent` is when the request was sent, or `None` if replicas need not have its answer.
    pub(super) fn new(
        value: Value,
        connection: &Arc<Connection>,
        link: Arc<Link>,
        sent: Option<Moment>,
    ) -> Self {
        Self { value, from: sent.map(|sent| (Arc::clone(connection), link, sent)) }
    }

    /// Waits until as many replicas have it as the options demand. Until then a lease of `ttl` must not be believed,
    /// because a fail-over could forget it, or has happened already.
    pub(super) async fn copied(&self, ttl: Duration) -> Result<(), StoreError> {
        let Some((connection, link, sent)) = self.from.clone() else { return Ok(()) };
        // The core gives up after a sixth of the ttl, and then nobody would read why.
        let end = sent + PATIENCE.min(ttl / 8);
        // On the keeper: the questions of other locks wait for this one, and a caller that is not polled would block them.
        let keeper = Arc::clone(connection.keeper().map_err(StoreError::unknown)?);
        keeper.spawn(copied(connection, link, end)).await.map_err(StoreError::unknown)?
    }
}

async fn copied(connection: Arc<Connection>, link: Arc<Link>, end: Moment) -> Result<(), StoreError> {
    let wanted = connection.replicas();
    match link.copies.count(&link, wanted, end).await {
        Ok(replicas) if replicas >= wanted => Ok(()),
        Ok(replicas) => {
            // If another server is the primary now, the next connection leads there.
            connection.lose(link.number);
            Err(StoreError::unknown(format!(
                "{replicas} of the {wanted} replicas that `replicas` demands have it, so a fail-over could forget it; \
                     start those that are missing"
            ))
            .failing_at(Duty::Renew))
        }
        Err(error) => {
            connection.look_at(&link, &error);
            // What was asked before has been done.
            if error.code() == Some("NOPERM") {
                let why = "the Redis user has no right to `+wait`, which the option `replicas` needs";
                return Err(StoreError::unknown(why).lasting());
            }
            let error = error::of_request(&error, None);
            Err(StoreError::unknown(error.source().map_or_else(String::new, ToString::to_string)))
        }
    }
}

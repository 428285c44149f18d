//! Waits until replicas have what a server has answered (`WAIT`).
//!
//! Invariants: the question goes over the connection of the answer, since it is about all that was written there before.
//! A connection has one such question at a time: until it is answered, the server answers nothing else there.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::{Cmd, RedisError, Value};
use tokio::sync::Mutex;

use crate::time::Moment;

/// The shortest time that replicas have, for a request that was held up by the question of another.
const LEAST: Duration = Duration::from_millis(50);

/// What is known of the replicas from the answers over one connection.
#[derive(Debug, Default)]
pub(super) struct ReplicaAcks {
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

impl ReplicaAcks {
    /// How many replicas have all that the server has answered over the link of `ask` so far. Waits until there are `wanted`, or
    /// until `end`.
    pub(super) async fn count<F: Future<Output = Result<Value, RedisError>>>(
        &self,
        ask: impl Fn(Cmd) -> F,
        wanted: u32,
        end: Moment,
    ) -> Result<u32, RedisError> {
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
            let mut command = redis::cmd("WAIT");
            command.arg(wanted).arg(time);
            let answer = ask(command).await?;
            let replicas = redis::from_redis_value(answer)?;
            last.asked = (upto, replicas);
            if replicas >= wanted {
                last.copied = upto;
            }
        }
    }
}

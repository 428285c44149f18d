//! Waits until replicas have acknowledged a write (`WAIT`).
//!
//! Invariants: `WAIT` is sent on the connection that wrote, since it covers all earlier writes on that connection. A
//! connection has one `WAIT` at a time, which blocks all its other requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::{Cmd, RedisError, Value};
use tokio::sync::Mutex;

use crate::time::Moment;

/// The shortest timeout of a `WAIT`, for a request that was delayed by another one's `WAIT`.
const MIN_WAIT_TIMEOUT: Duration = Duration::from_millis(50);

/// Tracks which of one connection's writes the replicas have acknowledged.
#[derive(Debug, Default)]
pub(super) struct ReplicaAcks {
    /// How many writes have needed acknowledgement so far. This numbers them.
    write_count: AtomicU64,
    last: Mutex<LastAck>,
}

#[derive(Debug, Default)]
struct LastAck {
    /// The replicas have acknowledged all writes up to this number.
    acked_up_to: u64,
    /// The last write that the latest `WAIT` covered, and how many replicas acknowledged it.
    last_wait: (u64, u32),
}

impl ReplicaAcks {
    /// How many replicas have all completed writes of the link that `send` uses. Waits until there are `wanted`, or
    /// until `end`.
    pub(super) async fn wait_for_acks<F: Future<Output = Result<Value, RedisError>>>(
        &self,
        send: impl Fn(Cmd) -> F,
        wanted: u32,
        end: Moment,
    ) -> Result<u32, RedisError> {
        let number = self.write_count.fetch_add(1, Ordering::AcqRel) + 1;
        loop {
            let mut last = self.last.lock().await;
            if last.acked_up_to >= number {
                return Ok(wanted);
            }
            let (last_covered, replicas) = last.last_wait;
            if last.acked_up_to < last_covered && Moment::now() >= end {
                // After another `WAIT`, the caller would get the error too late.
                return Ok(replicas);
            }
            // Covers all writes that have completed by now, so that they need no separate `WAIT`.
            let upto = self.write_count.load(Ordering::Acquire);
            // One long `WAIT`, not several short ones: each covers the latest write, which a slow replica never has
            // yet.
            let time = Moment::now().until(end).max(MIN_WAIT_TIMEOUT);
            let time = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            let mut command = redis::cmd("WAIT");
            command.arg(wanted).arg(time);
            let response = send(command).await?;
            let replicas = redis::from_redis_value(response)?;
            last.last_wait = (upto, replicas);
            if replicas >= wanted {
                last.acked_up_to = upto;
            }
        }
    }
}

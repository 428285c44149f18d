//! Waits until replicas have acknowledged a write (`WAIT`).
//!
//! Invariants: `WAIT` is sent on the connection that wrote, since it covers all earlier writes on that connection. A
//! connection has one such `WAIT` at a time, which blocks all its other requests. An acquisition that finds the
//! connection idle and expects a grant brings a short one along, and comes here only if that falls short.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::{Cmd, RedisError, Value};
use tokio::sync::Mutex;

use crate::time::Moment;

/// The minimum timeout of a `WAIT` command. It gives the replicas a chance even if a request has used up its time
/// waiting for an earlier `WAIT` to finish.
pub(super) const MIN_WAIT_COMMAND_TIMEOUT: Duration = Duration::from_millis(50);
/// For how long after a rejection no acquisition brings its `WAIT` along. It is longer than any waiter's poll interval.
const REJECTION_MEMORY: Duration = Duration::from_secs(10);

/// Tracks which of one connection's writes the replicas have acknowledged.
#[derive(Debug, Default)]
pub(super) struct ReplicaAckTracker {
    /// How many writes have needed acknowledgement so far. Each write takes the incremented count as its sequence
    /// number.
    write_count: AtomicU64,
    progress: Mutex<ReplicaAckProgress>,
    /// The [`Moment`] in nanoseconds until which further rejections are likely.
    busy_until: AtomicU64,
}

#[derive(Debug, Default)]
struct ReplicaAckProgress {
    /// The replicas have acknowledged all writes up to this sequence number.
    acked_up_to: u64,
    /// The result of the latest `WAIT`: the sequence number of the last write that it covered, and how many replicas
    /// acknowledged that write.
    last_wait: (u64, u32),
}

impl ReplicaAckTracker {
    /// Whether an acquisition should bring its `WAIT` along. A rejection would then wait for the replicas too, and block
    /// the connection. So this ends with any rejection, whatever its key: a service may see each busy key only once.
    pub(super) fn expects_grant(&self) -> bool {
        Moment::now().as_nanos() >= self.busy_until.load(Ordering::Relaxed)
    }

    pub(super) fn record_rejection(&self) {
        self.busy_until.store((Moment::now() + REJECTION_MEMORY).as_nanos(), Ordering::Relaxed);
    }

    /// Waits until `wanted` replicas have acknowledged all completed writes on this connection, or until `end`, and
    /// returns how many have. `send` must send its command on the connection that made the writes.
    pub(super) async fn wait_and_count_acked_replicas<F: Future<Output = Result<Value, RedisError>>>(
        &self,
        send: impl Fn(Cmd) -> F,
        wanted: u32,
        end: Moment,
    ) -> Result<u32, RedisError> {
        let number = self.write_count.fetch_add(1, Ordering::AcqRel) + 1;
        loop {
            let mut last = self.progress.lock().await;
            if last.acked_up_to >= number {
                return Ok(wanted);
            }

            let (last_covered, replicas) = last.last_wait;
            if last.acked_up_to < last_covered && Moment::now() >= end {
                // The latest `WAIT` fell short and the deadline has passed. Another `WAIT` would only delay the
                // caller's error.
                return Ok(replicas);
            }

            // The next `WAIT` also covers other callers' writes that have completed by now, so they need none of their
            // own.
            let upto = self.write_count.load(Ordering::Acquire);
            // Uses one long `WAIT` instead of several short ones. Each new `WAIT` would wait for the connection's
            // newest write, so a lagging replica might never satisfy any of them.
            let time = Moment::now().until(end).max(MIN_WAIT_COMMAND_TIMEOUT);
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

//! One open connection. Any thread can queue requests on it, and it is closed if it stops responding.
//!
//! Invariant: the futures of requests use no timer and no runtime, so that any executor may poll them.

use std::fmt;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisError, Value};
use tokio::sync::Notify;

use super::batch_queue::BatchQueue;
use super::replicas::ReplicaAcks;
use crate::rt::future::run_until;
use crate::store::backend::redis::error;
use crate::store::backend::redis::queries::Script;

pub(crate) struct Link {
    connection: MultiplexedConnection,
    /// Identifies this link among its node's successive connections.
    pub(crate) number: u64,
    /// Host and port of the server.
    pub(super) address: String,
    pub(super) acks: ReplicaAcks,
    pub(super) batches: BatchQueue,
    pub(super) subscribed: AtomicBool,
    /// The server has confirmed the subscription.
    pub(super) listening: AtomicBool,
    /// Shared with the dialer.
    pub(super) is_sharded: Arc<AtomicBool>,
    over: AtomicBool,
    ended: Notify,
    unanswered: AtomicUsize,
    /// A caller stopped waiting before its response arrived.
    pub(super) abandoned: AtomicBool,
    /// A response has arrived since the watchdog cleared this.
    pub(super) has_responded: AtomicBool,
    /// Perhaps another server is the primary now.
    pub(super) doubted: AtomicBool,
}

/// Counts a request as in flight until it is dropped.
struct Waiting<'a> {
    link: &'a Link,
    answered: bool,
}

impl<'a> Waiting<'a> {
    fn new(link: &'a Link) -> Self {
        link.unanswered.fetch_add(1, Ordering::Relaxed);
        Self { link, answered: false }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.link.unanswered.fetch_sub(1, Ordering::Relaxed);
        if !self.answered {
            self.link.abandoned.store(true, Ordering::Relaxed);
        } else if !self.link.has_responded.load(Ordering::Relaxed) {
            self.link.has_responded.store(true, Ordering::Relaxed);
        }
    }
}

impl Link {
    pub(super) fn new(connection: MultiplexedConnection, id: u64, is_sharded: Arc<AtomicBool>) -> Self {
        Self {
            connection,
            number: id,
            is_sharded,
            address: String::new(),
            acks: ReplicaAcks::default(),
            batches: BatchQueue::default(),
            subscribed: AtomicBool::new(false),
            listening: AtomicBool::new(false),
            over: AtomicBool::new(false),
            ended: Notify::new(),
            unanswered: AtomicUsize::new(0),
            abandoned: AtomicBool::new(false),
            has_responded: AtomicBool::new(false),
            doubted: AtomicBool::new(false),
        }
    }

    /// Sends a command and waits for its response, with no timeout other than the connection closing.
    pub(crate) async fn ask(&self, command: &Cmd) -> Result<Value, RedisError> {
        let mut connection = self.connection.clone();
        let request = pin!(connection.send_packed_command(command));
        self.wait_for(request).await.and_then(Value::extract_error)
    }

    /// Like `send`, but preceded by `ASKING` if `is_asking`, for a key that is migrating to this server.
    async fn ask_about(&self, command: &Cmd, is_asking: bool) -> Result<Value, RedisError> {
        if !is_asking {
            return self.ask(command).await;
        }
        let mut both = redis::pipe();
        both.cmd("ASKING").add_command(command.clone());
        let mut connection = self.connection.clone();
        // Boxed, so that the futures of all other requests stay small.
        let responses = self.wait_for(Box::pin(connection.send_packed_commands(&both, 1, 1)).as_mut()).await;
        Ok(responses?.pop().unwrap_or(Value::Nil)).and_then(Value::extract_error)
    }

    /// Sends a script by its hash, or in full if the server does not know it. `command` builds the request from the
    /// command name and the hash or source, and appends the keys and arguments.
    pub(super) async fn run(
        &self,
        script: &Script,
        is_asking: bool,
        command: &(impl Fn(&str, &str) -> Cmd + Sync),
    ) -> Result<Value, RedisError> {
        let mut response = self.ask_about(&command("EVALSHA", &script.hash), is_asking).await;
        if response.as_ref().is_err_and(error::is_no_script) {
            response = self.ask_about(&command("EVAL", &script.text), is_asking).await;
        }
        if response.as_ref().is_err_and(|error| error.code() == Some("CROSSSLOT")) {
            self.is_sharded.store(true, Ordering::Relaxed);
        }
        response
    }

    pub(super) async fn wait_for<T>(
        &self,
        mut request: Pin<&mut impl Future<Output = Result<T, RedisError>>>,
    ) -> Result<T, RedisError> {
        let mut ended = pin!(self.ended.notified());
        if self.over.load(Ordering::Acquire) {
            return Err(no_answer());
        }
        let mut guard = Waiting::new(self);
        let response = run_until(&mut ended, &mut request).await.unwrap_or_else(|| Err(no_answer()));
        guard.answered = true;
        response
    }

    pub(super) async fn subscribe(&self, channels: &[&str]) -> Result<(), RedisError> {
        // One command per channel: before 1.8, the driver takes a second confirmation for the next request's response.
        for channel in channels {
            self.connection.clone().subscribe(channel).await?;
        }
        self.listening.store(true, Ordering::Release);
        Ok(())
    }

    /// Sends a `PING` that does not count as a request in flight.
    pub(super) async fn ping(&self) -> Result<Value, RedisError> {
        self.connection.clone().send_packed_command(&redis::cmd("PING")).await
    }

    /// In a forked child, keeps the parent's connection from being closed.
    pub(super) fn forget(link: Arc<Self>) {
        std::mem::forget(link);
    }

    pub(super) fn end(&self) {
        self.over.store(true, Ordering::Release);
        self.ended.notify_waiters();
    }

    /// How many requests await a response.
    pub(super) fn unanswered(&self) -> usize {
        self.unanswered.load(Ordering::Relaxed)
    }

    /// Whether the server has responded to all requests.
    pub(super) fn is_idle(&self) -> bool {
        self.unanswered() == 0 && !self.abandoned.load(Ordering::Relaxed)
    }

    /// Makes the watchdog's next check test whether another server has replaced this one. Reconnecting after each
    /// rejected request would be wasteful if none has.
    pub(super) fn doubt(&self) {
        self.doubted.store(true, Ordering::Relaxed);
    }
}

pub(super) fn no_answer() -> RedisError {
    io::Error::from(io::ErrorKind::TimedOut).into()
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("number", &self.number).finish_non_exhaustive()
    }
}

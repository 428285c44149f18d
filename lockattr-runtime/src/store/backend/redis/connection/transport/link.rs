//! One open connection. Any thread can queue requests on it, and it is closed if it stops responding.
//!
//! Invariant: the futures of requests use no timer and no runtime, so that any executor may poll them.

use core::fmt::NumBuffer;
use std::fmt;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, Pipeline, RedisError, Value};
use tokio::sync::Notify;

use super::batch_queue::ScriptQueue;
use super::checks::Checks;
use super::replicas::{MIN_WAIT_COMMAND_TIMEOUT, ReplicaAckTracker};
use crate::rt::caller::is_abandoned;
use crate::rt::future::run_until_cancelled;
use crate::store::backend::redis::error;
use crate::store::backend::redis::queries::{Script, unwrap_response};
use crate::time::Moment;

pub(crate) struct NodeConnection {
    connection: MultiplexedConnection,
    /// Distinguishes this connection from the earlier and later connections of the same `Node`.
    pub(crate) id: u64,
    /// Host and port of the server.
    pub(super) address: String,
    pub(super) user: Option<String>,
    pub(super) replica_acks: ReplicaAckTracker,
    pub(super) batch_queue: ScriptQueue,
    pub(super) checks: Checks,
    pub(super) subscription_requested: AtomicBool,
    /// The server has confirmed the subscription.
    pub(super) subscription_confirmed: AtomicBool,
    /// The `Dialer`'s flag, which outlives this connection.
    pub(super) is_sharded: Arc<AtomicBool>,
    next_request_id: AtomicUsize,
    /// A script got a response that was not its own.
    pub(super) is_out_of_step: AtomicBool,
    is_closed: AtomicBool,
    on_close: Notify,
    in_flight: AtomicUsize,
    /// A caller stopped waiting before its response arrived.
    pub(super) has_abandoned_request: AtomicBool,
    /// Set by each response. The watchdog clears it, and later reads it to see whether the connection is silent.
    pub(super) has_responded: AtomicBool,
    /// The server has rejected a write, so the watchdog's next check must test whether a failover has replaced it.
    pub(super) needs_failover_check: AtomicBool,
}

/// The commands that share a script's round trip.
#[derive(Default)]
pub(super) struct Companions {
    /// Sends `ASKING` first, for a key that is migrating to this server.
    pub(super) is_asking: bool,
    /// Sends a short `WAIT` for this many replicas last, unless it is zero.
    pub(super) replicas: u32,
    /// Set by the response: those replicas have acknowledged what the script wrote.
    pub(super) is_replicated: bool,
}

/// Counts a request as in flight until it is dropped.
pub(super) struct InFlightGuard<'a> {
    link: &'a NodeConnection,
    completed: bool,
}

impl<'a> InFlightGuard<'a> {
    pub(super) fn new(link: &'a NodeConnection) -> Self {
        link.in_flight.fetch_add(1, Ordering::Relaxed);
        Self { link, completed: false }
    }

    pub(super) fn complete(mut self) {
        self.completed = true;
    }
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.link.in_flight.fetch_sub(1, Ordering::Relaxed);
        if !self.completed {
            self.link.has_abandoned_request.store(true, Ordering::Relaxed);
        } else if !self.link.has_responded.load(Ordering::Relaxed) {
            self.link.has_responded.store(true, Ordering::Relaxed);
        }
    }
}

impl NodeConnection {
    pub(super) fn new(connection: MultiplexedConnection, id: u64, is_sharded: Arc<AtomicBool>) -> Self {
        Self {
            connection,
            id,
            is_sharded,
            address: String::new(),
            user: None,
            replica_acks: ReplicaAckTracker::default(),
            batch_queue: ScriptQueue::default(),
            checks: Checks::default(),
            subscription_requested: AtomicBool::new(false),
            subscription_confirmed: AtomicBool::new(false),
            next_request_id: AtomicUsize::new(0),
            is_out_of_step: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            on_close: Notify::new(),
            in_flight: AtomicUsize::new(0),
            has_abandoned_request: AtomicBool::new(false),
            has_responded: AtomicBool::new(false),
            needs_failover_check: AtomicBool::new(false),
        }
    }

    /// Sends a command and waits for its response, with no timeout other than the connection closing.
    pub(crate) async fn send(&self, command: &Cmd) -> Result<Value, RedisError> {
        let mut connection = self.connection.clone();
        let request = pin!(connection.send_packed_command(command));
        self.await_response_unless_closed(request).await.and_then(Value::extract_error)
    }

    /// Like `send`, in one pipeline with its companions. Separate requests could reach the server in another order.
    async fn send_with(&self, command: &Cmd, companions: &mut Companions) -> Result<Value, RedisError> {
        let Companions { is_asking, replicas, .. } = *companions;
        if !is_asking && replicas == 0 {
            return self.send(command).await;
        }

        let mut all = redis::pipe();
        if is_asking {
            all.cmd("ASKING");
        }
        all.add_command(command.clone());
        if replicas > 0 {
            all.cmd("WAIT").arg(replicas).arg(MIN_WAIT_COMMAND_TIMEOUT.as_millis().to_string());
        }

        // Boxed, so that the futures of all other requests stay small.
        let mut responses = Box::pin(self.send_pipeline(&all)).await?.into_iter().skip(is_asking.into());
        let response = responses.next().unwrap_or(Value::Nil);
        companions.is_replicated =
            matches!(responses.next(), Some(Value::Int(acks)) if acks >= replicas.into());
        response.extract_error()
    }

    /// Sends several commands in one round trip. The response to a failed command is a `Value::ServerError`.
    pub(super) async fn send_pipeline(&self, commands: &Pipeline) -> Result<Vec<Value>, RedisError> {
        let mut connection = self.connection.clone();
        self.await_response_unless_closed(pin!(connection.send_packed_commands(commands, 0, commands.len())))
            .await
    }

    /// Sends a script by its hash, or in full if the server does not know it. `command` builds the request from the
    /// command name and the hash or source, and appends the keys and arguments.
    pub(super) async fn run_script(
        &self,
        script: &Script,
        companions: &mut Companions,
        command: &(dyn Fn(&str, &str) -> Cmd + Sync),
    ) -> Result<Value, RedisError> {
        let mut digits = NumBuffer::new();
        let id = self.next_request_id.fetch_add(1, Ordering::Relaxed).format_into(&mut digits).as_bytes();
        let command = |name, script| {
            let mut command = command(name, script);
            command.arg(id);
            command
        };
        let mut response = self.send_with(&command("EVALSHA", &script.hash), companions).await;
        if response.as_ref().is_err_and(error::is_script_not_cached) && !is_abandoned() {
            response = self.send_with(&command("EVAL", &script.text), companions).await;
        }
        if response.as_ref().is_err_and(|error| error.code() == Some("CROSSSLOT")) {
            self.is_sharded.store(true, Ordering::Relaxed);
        }
        if let Some(result) = unwrap_response(response?, id) {
            return Ok(result);
        }
        // The protocol matches responses to requests only by their order, so all later ones would be wrong too.
        self.is_out_of_step.store(true, Ordering::Relaxed);
        self.close();
        Err(io::Error::other("the server responded to another request").into())
    }

    async fn await_response_unless_closed<T>(
        &self,
        mut request: Pin<&mut impl Future<Output = Result<T, RedisError>>>,
    ) -> Result<T, RedisError> {
        let mut ended = pin!(self.on_close.notified());
        if self.is_closed.load(Ordering::Acquire) {
            return Err(no_response_error());
        }
        let guard = InFlightGuard::new(self);
        let response =
            run_until_cancelled(&mut ended, &mut request).await.unwrap_or_else(|| Err(no_response_error()));
        guard.complete();
        response
    }

    pub(super) async fn subscribe(&self, channels: &[&str]) -> Result<(), RedisError> {
        // Sends one `SUBSCRIBE` per channel. With several channels in one command, driver versions before 1.8 mistake
        // the second confirmation for the response to the next request.
        for channel in channels {
            self.connection.clone().subscribe(channel).await?;
        }
        self.subscription_confirmed.store(true, Ordering::Release);
        Ok(())
    }

    /// Sends a `PING` that does not count as a request in flight.
    pub(super) async fn ping(&self) -> Result<Value, RedisError> {
        self.connection.clone().send_packed_command(&redis::cmd("PING")).await
    }

    /// Leaks the connection. A forked child calls this, because dropping it there could close the parent's connection.
    pub(super) fn leak_after_fork(link: Arc<Self>) {
        std::mem::forget(link);
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.on_close.notify_waiters();
    }

    /// What is left of the grace period of `prefix`, if this connection has found it since `confirmed_at`.
    pub(crate) fn time_to_confirm(&self, prefix: &str, confirmed_at: Moment) -> Option<Duration> {
        self.checks.time_to_confirm(prefix, confirmed_at)
    }

    /// How many requests await a response.
    pub(super) fn requests_in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Whether the server has responded to all requests: none is pending or was abandoned.
    pub(super) fn is_drained(&self) -> bool {
        self.requests_in_flight() == 0 && !self.has_abandoned_request.load(Ordering::Relaxed)
    }

    /// Makes the watchdog's next check test whether a failover has replaced this server. This avoids reconnecting after
    /// every rejected write when there was no failover.
    pub(super) fn schedule_failover_check(&self) {
        self.needs_failover_check.store(true, Ordering::Relaxed);
    }
}

pub(super) fn no_response_error() -> RedisError {
    io::Error::from(io::ErrorKind::TimedOut).into()
}

impl fmt::Debug for NodeConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeConnection").field("id", &self.id).finish_non_exhaustive()
    }
}

//! One open connection. Any thread can put requests into its queue, and a connection that no longer answers
//! is ended.
//!
//! Invariant: the futures of requests use no timer and no runtime, so that any executor may poll them.

use std::fmt;
use std::future::{Future as _, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisError, Value};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::batch::Batches;
use super::connection::{Connection, Near, Waiters};
use super::copies::Copies;
use super::error;
use super::queries::Script;

/// How often the store checks that requests are answered.
const LOOK: Duration = Duration::from_secs(1);
/// A server that needs more of these looks than this for an answer has lost the connection. It is longer than every
/// time-out of the core.
const LOOKS: usize = 10;

pub(super) struct Link {
    connection: MultiplexedConnection,
    /// Counts the connections of a store.
    pub(super) number: u64,
    /// Host and port of the server.
    pub(super) address: String,
    /// The server's name for itself since its start.
    pub(super) run: String,
    pub(super) near: Near,
    /// The waiters that hear of their turns here, if it is the connection of their runtime.
    pub(super) waiters: Option<Arc<Waiters>>,
    pub(super) copies: Copies,
    pub(super) batches: Batches,
    pub(super) subscribed: AtomicBool,
    /// The server has confirmed the subscription.
    pub(super) listening: AtomicBool,
    over: AtomicBool,
    ended: Notify,
    unanswered: AtomicUsize,
    /// A caller stopped waiting before its answer came.
    abandoned: AtomicBool,
    /// Perhaps another server is the primary now.
    doubted: AtomicBool,
}

/// Counts as an unanswered request until it is dropped.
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
        }
    }
}

impl Link {
    pub(super) fn new(connection: MultiplexedConnection, number: u64) -> Self {
        Self {
            connection,
            number,
            address: String::new(),
            run: String::new(),
            near: Near::default(),
            waiters: None,
            copies: Copies::default(),
            batches: Batches::default(),
            subscribed: AtomicBool::new(false),
            listening: AtomicBool::new(false),
            over: AtomicBool::new(false),
            ended: Notify::new(),
            unanswered: AtomicUsize::new(0),
            abandoned: AtomicBool::new(false),
            doubted: AtomicBool::new(false),
        }
    }

    /// Sends a command and waits for its answer. Only the end of the connection limits how long that takes.
    pub(super) async fn ask(&self, command: &Cmd) -> Result<Value, RedisError> {
        let mut connection = self.connection.clone();
        let request = pin!(connection.send_packed_command(command));
        self.wait_for(request).await.and_then(Value::extract_error)
    }

    /// The same for a command about a key, which may be about to move to this server. Then it has to be told just before.
    async fn ask_about(&self, command: &Cmd, is_asking: bool) -> Result<Value, RedisError> {
        if !is_asking {
            return self.ask(command).await;
        }
        let mut both = redis::pipe();
        both.cmd("ASKING").add_command(command.clone());
        let mut connection = self.connection.clone();
        // Boxed, so that the futures of all other requests stay small.
        let answers = self.wait_for(Box::pin(connection.send_packed_commands(&both, 1, 1)).as_mut()).await;
        Ok(answers?.pop().unwrap_or(Value::Nil)).and_then(Value::extract_error)
    }

    /// Sends a script by its hash, or whole if the server does not know it. `command` begins with the two texts that it gets,
    /// and has the keys and arguments.
    pub(super) async fn run(
        &self,
        script: &Script,
        is_asking: bool,
        command: &(impl Fn(&str, &str) -> Cmd + Sync),
    ) -> Result<Value, RedisError> {
        let answer = self.ask_about(&command("EVALSHA", &script.hash), is_asking).await;
        if answer.as_ref().is_err_and(error::is_no_script) {
            return self.ask_about(&command("EVAL", &script.text), is_asking).await;
        }
        answer
    }

    pub(super) async fn wait_for<T>(
        &self,
        mut request: Pin<&mut impl Future<Output = Result<T, RedisError>>>,
    ) -> Result<T, RedisError> {
        let mut ended = pin!(self.ended.notified());
        if self.over.load(Ordering::Acquire) {
            return Err(no_answer());
        }
        let mut waiting = Waiting::new(self);
        let answer = poll_fn(|cx| {
            if let Poll::Ready(answer) = request.as_mut().poll(cx) {
                return Poll::Ready(answer);
            }
            ended.as_mut().poll(cx).map(|()| Err(no_answer()))
        })
        .await;
        waiting.answered = true;
        answer
    }

    pub(super) async fn subscribe(&self, channels: &[&str]) -> Result<(), RedisError> {
        self.connection.clone().subscribe(channels).await?;
        self.listening.store(true, Ordering::Release);
        Ok(())
    }

    fn end(&self) {
        self.over.store(true, Ordering::Release);
        self.ended.notify_waiters();
    }

    /// How many requests wait for an answer.
    pub(super) fn unanswered(&self) -> usize {
        self.unanswered.load(Ordering::Relaxed)
    }

    /// Whether the server has answered all requests.
    pub(super) fn is_idle(&self) -> bool {
        self.unanswered() == 0 && !self.abandoned.load(Ordering::Relaxed)
    }

    /// Has the next look ask whether another server has the place of this one. A new connection for each refused request
    /// would be a burden where there is no other.
    pub(super) fn doubt(&self) {
        self.doubted.store(true, Ordering::Relaxed);
    }

    /// Whether the Sentinels, if there are any, agree on another primary.
    async fn is_replaced(&self, of: &Weak<Connection>) -> bool {
        let Some(connection) = of.upgrade() else { return true };
        match connection.place().sentinels() {
            Some(sentinels) => sentinels.agree_on_another(&self.address).await,
            None => false,
        }
    }

    async fn has_moved(&self, of: &Weak<Connection>) -> bool {
        match of.upgrade() {
            Some(connection) => connection.place().has_moved(&self.address).await,
            None => true,
        }
    }

    /// Whether the server answers before it has taken too long, or another one has its place.
    async fn answers(&self, of: &Weak<Connection>) -> bool {
        let ping = redis::cmd("PING");
        let mut connection = self.connection.clone();
        let mut answer = pin!(connection.send_packed_command(&ping));
        for _ in 0..LOOKS {
            match timeout(LOOK, &mut answer).await {
                Ok(Ok(_)) => return true,
                Ok(Err(error)) => return !error.is_io_error(),
                Err(_) => {}
            }
            if self.has_moved(of).await {
                return false;
            }
        }
        false
    }
}

/// Ends the connection when it no longer answers or another server has its place, and then calls `lost`. Runs on the keeper.
///
/// A request cannot do this itself, because its caller may have stopped waiting long before.
pub(super) async fn watch_over(link: Weak<Link>, of: Weak<Connection>, lost: impl Fn(&Link)) {
    for look in 1_usize.. {
        tokio::time::sleep(LOOK).await;
        let Some(link) = link.upgrade() else { return };
        // A primary that was cut off from the others may go on answering.
        let has_moved = link.doubted.swap(false, Ordering::Relaxed) && link.has_moved(&of).await
            || look.is_multiple_of(LOOKS) && link.is_replaced(&of).await;
        if !has_moved && link.is_idle() {
            continue;
        }
        if has_moved || !link.answers(&of).await {
            lost(&link);
            link.end();
            return;
        }
        link.abandoned.store(false, Ordering::Relaxed);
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

impl Link {
    /// In a forked child, keeps the parent's connection from being closed.
    pub(super) fn forget(link: Arc<Self>) {
        std::mem::forget(link);
    }
}

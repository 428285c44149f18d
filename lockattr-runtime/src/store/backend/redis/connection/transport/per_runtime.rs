//! Connections that runtimes of the application serve. A request of their tasks then needs no other thread.
//!
//! Invariants: such a connection reaches the same server as the keeper's, and ends with it. Renewals go over the
//! keeper's, so that a blocked runtime loses no lock.

use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::{PushInfo, PushKind, Value};
use tokio::runtime::{Handle, RuntimeFlavor, RuntimeMetrics};
use tokio::time::{sleep, timeout};

use super::connect_error::ConnectError;
use super::link::{Link, Place};
use super::node::Node;
use super::waiters::{LOOK, Waiters};
use super::watchdog::watch_over;
use super::worker;
use crate::store::backend::redis::codec;
use crate::store::contract::Wake;
use crate::time::Moment;

/// The pause after an attempt to connect that failed.
const PAUSE: Duration = Duration::from_secs(10);
/// After so many looks without a waiter the keeper stops until there is one again.
const QUIET: u32 = 100;

/// A connection with a place beside the keeper's.
#[derive(Clone)]
struct Seat {
    keepers: Weak<Link>,
    number: u64,
}

impl Seat {
    fn leave(&self) {
        let Some(keepers) = self.keepers.upgrade() else { return };
        let mut places = keepers.per_runtime.places();
        let ended = places.iter().position(|place| place.number == self.number && place.link.is_some());
        let ended = ended.map(|at| places.swap_remove(at));
        // Not before the list is free: to drop a connection may end up here.
        drop(places);
        drop(ended);
    }
}

/// What the connection itself has. It drops this when it ends, at the latest with its runtime.
struct Ear {
    seat: Seat,
    node: Weak<Node>,
    waiters: Arc<Waiters>,
}

impl Ear {
    fn hear(&self, push: &PushInfo) {
        if let (PushKind::Message, [_, Value::BulkString(message)]) = (&push.kind, &push.data[..])
            && let Some(node) = self.node.upgrade()
            && let Some((watch, wake)) = std::str::from_utf8(message).ok().and_then(codec::told)
        {
            if let Wake::Granted(turn) = &wake {
                self.waiters.remove(turn.owner);
            }
            node.tell(watch, wake);
        }
    }
}

impl Drop for Ear {
    fn drop(&mut self) {
        self.seat.leave();
        self.waiters.end();
        if let Some(node) = self.node.upgrade() {
            node.miss();
        }
    }
}

/// The connection for a request of the caller: that of its runtime, if there is one and it has nothing else to do.
/// The keeper's is better for many requests at once: it sends and receives them together. The first request has the
/// other one made.
pub(crate) fn nearest(node: &Arc<Node>, keepers: Arc<Link>) -> Arc<Link> {
    // The only thread of a smaller runtime may leave it for as long as it likes, even while its tasks hold locks.
    let runtime = Handle::try_current().ok();
    let runtime = runtime.filter(|runtime| {
        // On a runtime without I/O connecting panics, which must not end the program.
        cfg!(panic = "unwind")
            && runtime.runtime_flavor() == RuntimeFlavor::MultiThread
            // Other threads, such as that of `main`, would wait until a worker is free.
            && worker::is_current()
    });
    // A server without a name could not be told from another one.
    let Some(handle) = runtime.filter(|_| !keepers.run.is_empty()) else { return keepers };
    let runtime = handle.id();
    let mut places = keepers.per_runtime.places();
    let known = places.iter().position(|place| place.runtime == runtime);
    let at = known.unwrap_or_else(|| {
        // A runtime may have ended while it connected.
        places.retain(|place| place.link.is_some() || Moment::now() < place.from);
        places.push(Place { runtime, number: 0, link: None, from: Moment::default() });
        places.len() - 1
    });
    let place = &mut places[at];
    if let Some(link) = &place.link {
        return Arc::clone(if link.is_idle() { link } else { &keepers });
    }
    if Moment::now() < place.from {
        return Arc::clone(&keepers);
    }
    place.from = Moment::now() + PAUSE * 2;
    place.number = node.next_number();
    let seat = Seat { keepers: Arc::downgrade(&keepers), number: place.number };
    drop(places);
    handle.spawn(approach(Arc::clone(node), seat, keepers.number));
    keepers
}

/// Connects, and takes the seat. `number` is that of the keeper's connection: what says that another server may be
/// the primary by now ends both.
async fn approach(node: Arc<Node>, seat: Seat, number: u64) {
    // `hand.lua` and `join.lua` find the keeper's channel in its name.
    let waiters = Arc::new(Waiters::new(format!("{}:{}", node.turns(), seat.number)));
    let ear = Ear { seat: seat.clone(), node: Arc::downgrade(&node), waiters: Arc::clone(&waiters) };
    let opened = node.dialer.open(number, move |push| {
        ear.hear(&push);
        Ok(())
    });
    let mut opened = opened.await;
    let mut hears = false;
    // There is a queue only without replicas and without a cluster.
    if let Ok((link, server)) = &opened
        && node.replicas() == 0
        && !server.is_cluster()
    {
        match timeout(PAUSE, link.subscribe(&[&waiters.channel])).await {
            Ok(Err(error)) if !error.is_io_error() => {}
            Ok(Ok(())) => hears = true,
            _ => opened = Err(ConnectError::transient("the connection broke")),
        }
    }
    let (Some(keepers), Ok(keeper)) = (seat.keepers.upgrade(), node.keeper()) else { return };
    let mut places = keepers.per_runtime.places();
    let Some(place) = places.iter_mut().find(|place| place.number == seat.number) else { return };
    match opened {
        Ok((mut link, server)) if server.run() == keepers.run => {
            if hears {
                let runtime = Handle::current().metrics();
                keeper.spawn(watch_runtime(Arc::downgrade(&waiters), Arc::downgrade(&node), runtime));
                link.waiters = Some(waiters);
            }
            let link = Arc::new(link);
            place.link = Some(Arc::clone(&link));
            let dialer = Arc::downgrade(&node.dialer);
            keeper.spawn(watch_over(Arc::downgrade(&link), dialer, Handle::current(), move |_| seat.leave()));
        }
        _ => place.from = Moment::now() + PAUSE,
    }
}

/// Watches the runtime for as long as it has its connection. Runs on the keeper.
async fn watch_runtime(waiters: Weak<Waiters>, of: Weak<Node>, runtime: RuntimeMetrics) {
    let (mut before, mut quiet) = (Vec::new(), 0);
    loop {
        sleep(LOOK).await;
        let Some((waiters, node)) = waiters.upgrade().zip(of.upgrade()) else { return };
        // The number is even while a worker runs tasks. The time is that of all its tasks which have let others run.
        let look =
            |worker| (runtime.worker_park_unpark_count(worker), runtime.worker_total_busy_duration(worker));
        let now: Vec<_> = (0..runtime.num_workers()).map(look).collect();
        // A worker that is blocked may be the one that would have received the message.
        let is_blocked = before.iter().zip(&now).any(|(before, now)| before == now && now.0 % 2 == 0);
        before = now;
        quiet = if waiters.has_any() { 0 } else { quiet + 1 };
        if is_blocked && let Some(watcher) = node.watcher() {
            for (lease, waiting) in waiters.take_old() {
                Arc::clone(&watcher).rejoin(Arc::clone(&waiters), lease, waiting);
            }
        }
        if quiet > QUIET {
            drop(node);
            waiters.park().await;
            quiet = 0;
        }
    }
}

//! Connections that runtimes of the application serve. A request of their tasks then needs no other thread.
//!
//! Invariants: such a connection reaches the same server as the keeper's, and ends with it. Renewals go over the
//! keeper's, so that a blocked runtime loses no lock.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use redis::{PushInfo, PushKind, Value};
use tokio::runtime::{Handle, Id, RuntimeFlavor, worker_index};
use tokio::time::timeout;

use super::Connection;
use super::waiters::{self, Waiters};
use crate::lease::Owner;
use crate::rt::sync::Mutex;
use crate::store::backend::redis::codec;
use crate::store::backend::redis::link::{Link, watch_over};
use crate::store::contract::Wake;
use crate::time::Moment;

/// The pause after an attempt to connect that failed.
const PAUSE: Duration = Duration::from_secs(10);

/// The connections beside that of the keeper.
#[derive(Default)]
pub(crate) struct Near(Mutex<Vec<Place>>);

/// The place for the connection of one runtime.
struct Place {
    runtime: Id,
    /// Tells the connection from those that had the place before.
    number: u64,
    link: Option<Arc<Link>>,
    /// From when on to connect: not while that may be under way.
    from: Moment,
}

impl Near {
    fn places(&self) -> MutexGuard<'_, Vec<Place>> {
        self.0.lock()
    }

    /// `owner` waits no longer.
    pub(super) fn forget(&self, owner: Owner) {
        for waiters in self.places().iter().filter_map(|place| place.link.as_ref()?.waiters.as_ref()) {
            waiters.remove(owner);
        }
    }
}

/// A connection with a place beside the keeper's.
#[derive(Clone)]
struct Seat {
    keepers: Weak<Link>,
    number: u64,
}

impl Seat {
    fn leave(&self) {
        let Some(keepers) = self.keepers.upgrade() else { return };
        let mut places = keepers.near.places();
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
    connection: Weak<Connection>,
    waiters: Arc<Waiters>,
}

impl Ear {
    fn hear(&self, push: &PushInfo) {
        if let (PushKind::Message, [_, Value::BulkString(message)]) = (&push.kind, &push.data[..])
            && let Some(connection) = self.connection.upgrade()
            && let Some((watch, wake)) = std::str::from_utf8(message).ok().and_then(codec::told)
        {
            if let Wake::Granted(turn) = &wake {
                self.waiters.remove(turn.owner);
            }
            connection.tell(watch, wake);
        }
    }
}

impl Drop for Ear {
    fn drop(&mut self) {
        self.seat.leave();
        self.waiters.end();
        if let Some(connection) = self.connection.upgrade() {
            connection.miss();
        }
    }
}

impl Connection {
    /// The connection for a request of the caller: that of its runtime, if there is one and it has nothing else to do.
    /// The keeper's is better for many requests at once: it sends and receives them together. The first request has the
    /// other one made.
    pub(crate) fn nearest(self: &Arc<Self>, keepers: Arc<Link>) -> Arc<Link> {
        // The only thread of a smaller runtime may leave it for as long as it likes, even while its tasks hold locks.
        let runtime = Handle::try_current().ok();
        let runtime = runtime.filter(|runtime| {
            // On a runtime without I/O connecting panics, which must not end the program.
            cfg!(panic = "unwind")
                && runtime.runtime_flavor() == RuntimeFlavor::MultiThread
                // Other threads, such as that of `main`, would wait until a worker is free.
                && worker_index().is_some()
        });
        // A server without a name could not be told from another one.
        let Some(handle) = runtime.filter(|_| !keepers.run.is_empty()) else { return keepers };
        let runtime = handle.id();
        let mut places = keepers.near.places();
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
        place.number = self.number.fetch_add(1, Ordering::Relaxed);
        let seat = Seat { keepers: Arc::downgrade(&keepers), number: place.number };
        drop(places);
        handle.spawn(Arc::clone(self).approach(seat, keepers.number));
        keepers
    }

    /// Connects, and takes the seat. `number` is that of the keeper's connection: what says that another server may be
    /// the primary by now ends both.
    async fn approach(self: Arc<Self>, seat: Seat, number: u64) {
        // `hand.lua` and `join.lua` find the keeper's channel in its name.
        let waiters = Arc::new(Waiters::new(format!("{}:{}", self.turns(), seat.number)));
        let (connection, turns) = (Arc::downgrade(&self), Arc::clone(&waiters));
        let ear = Ear { seat: seat.clone(), connection: connection.clone(), waiters: turns };
        let opened = self.open(number, move |push| {
            ear.hear(&push);
            Ok(())
        });
        let mut opened = opened.await;
        let mut hears = false;
        // There is a queue only without replicas and without a cluster.
        if let Ok((link, server)) = &opened
            && self.replicas() == 0
            && !server.is_cluster()
        {
            match timeout(PAUSE, link.subscribe(&[&waiters.channel])).await {
                Ok(Err(error)) if !error.is_io_error() => {}
                Ok(Ok(())) => hears = true,
                _ => opened = Err("the connection broke".to_owned()),
            }
        }
        let (Some(keepers), Ok(keeper)) = (seat.keepers.upgrade(), self.keeper()) else { return };
        let mut places = keepers.near.places();
        let Some(place) = places.iter_mut().find(|place| place.number == seat.number) else { return };
        match opened {
            Ok((mut link, server)) if server.run() == keepers.run => {
                if hears {
                    let runtime = Handle::current().metrics();
                    keeper.spawn(waiters::watch(Arc::downgrade(&waiters), connection.clone(), runtime));
                    link.waiters = Some(waiters);
                }
                let link = Arc::new(link);
                place.link = Some(Arc::clone(&link));
                keeper.spawn(watch_over(Arc::downgrade(&link), connection, move |_| seat.leave()));
            }
            _ => place.from = Moment::now() + PAUSE,
        }
    }
}

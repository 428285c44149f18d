//! Nothing is acknowledged before it is durable: while the server's syncs are stalled, a grant, a renewal and a job's
//! success get no response.
//!
//! Each store also has a control with unsafe settings, whose responses the same check must report as early. Neither
//! depends on timing: no correct server responds during the stall, and a control's stall lasts until it responds.

mod disk;
mod mongodb;
mod release_check;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use lockattr::Locker;
use lockattr::store::custom::{Lease, Owner, Renewed, Store};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use self::disk::Disk;
use super::common::{TTL, must_acquire};
use crate::servers::{Program, Server};

/// So long that no renewal happens by itself.
const LEASE: Duration = Duration::from_secs(600);

/// When a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ack {
    AfterSync,
    Early,
}

impl Ack {
    /// How long the first sync is blocked in a test that expects this. A second is shorter than any store's timeout.
    fn stall(self) -> Duration {
        match self {
            Self::AfterSync => Duration::from_secs(1),
            Self::Early => TTL,
        }
    }
}

fn start(program: impl Program + 'static) -> (Arc<Disk>, Server) {
    Disk::with(|| Server::start(program).unwrap())
}

/// Asserts when `store` acknowledges a grant, a renewal and a success.
async fn check(disk: &Disk, store: impl Store + Clone, expected: Ack) {
    let locker = Locker::new(store.clone());
    // Creating a table or a session needs a sync too, which must not be mistaken for that of the grant.
    let _first = locker.lock("first").expires(LEASE).wait(TTL).acquire().await.unwrap();
    let lease = Lease::new(format!("{}renewed", store.info().default_prefix), Owner::random(), LEASE);
    must_acquire(&store, &lease).await;

    let acquire = locker.lock("granted").expires(LEASE).wait(TTL).acquire();
    let (grant, guard) = observe(disk, expected, acquire).await;
    let _guard = guard.unwrap();

    let (renewal, renewed) = observe(disk, expected, store.renew(&lease)).await;
    assert!(matches!(renewed, Ok(Renewed::Renewed { .. })), "{renewed:?}");

    let success = observe_success(disk, expected, &locker).await;
    assert_eq!([grant, renewal, success], [expected; 3], "a grant, a renewal and a success");
}

/// Stalls the disk when a job's body ends.
async fn observe_success(disk: &Disk, expected: Ack, locker: &Locker) -> Ack {
    let job = || locker.lock("job").expires(LEASE).once_per(500_000 * TTL).rerun_failed(true);
    let (start, has_started) = oneshot::channel();
    let (end, may_end) = oneshot::channel();
    let mut run = pin!(job().wait(TTL).run_fallible(async move |_| {
        start.send(()).unwrap();
        may_end.await
    }));
    tokio::select! {
        result = &mut run => panic!("the job did not start: {result:?}"),
        started = has_started => started.unwrap(),
    }

    end.send(()).unwrap();
    let (ack, result) = observe(disk, expected, run).await;
    result.unwrap().unwrap();

    let error = job().run_fallible(async |_| Ok::<_, ()>(())).await.unwrap_err();
    assert!(error.is_done(), "{error}");
    ack
}

/// Runs `write` on a stalled disk, and resumes the disk once a sync has been blocked for a while.
async fn observe<T>(disk: &Disk, expected: Ack, write: impl Future<Output = T>) -> (Ack, T) {
    let mut write = pin!(write);
    disk.stall();
    let early = tokio::select! {
        biased;
        response = &mut write => Some(response),
        () = async {
            timeout(TTL, disk.wait_for_blocked_sync()).await.expect("neither a response nor a sync");
            sleep(expected.stall()).await;
        } => None,
    };
    disk.resume();

    match early {
        Some(response) => (Ack::Early, response),
        None => (Ack::AfterSync, write.await),
    }
}

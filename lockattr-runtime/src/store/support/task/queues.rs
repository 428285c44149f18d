//! Bounded queues for the requests of a store.
//!
//! Invariant: requests wait on the keeper, so a caller whose runtime is blocked holds up nobody. One whose caller has gone
//! leaves its queue unsent. A locker repeats a release until the store has answered it.

use std::cell::Cell;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::StoreError;
use crate::rt::fork::Process;
use crate::rt::keeper::Keeper;
use crate::store::adapter::cells::purpose::Purpose;
use crate::store::support::task::{self, Inherited, Kind, Pending};

/// How many requests of one queue the driver has at a time. It cannot take them back, and renewals wait behind them.
const MAX_IN_FLIGHT: usize = 64;
const MAX_RENEWALS_IN_FLIGHT: usize = 256;
/// How many requests one queue holds, including those in flight.
const MAX_PENDING: usize = 16_384;

tokio::task_local! {
    /// The current request's place among those in flight.
    static SLOT: Cell<Option<OwnedSemaphorePermit>>;
}

struct Queue {
    pending: Pending,
    in_flight: Arc<Semaphore>,
}

impl Queue {
    fn new(in_flight: usize) -> Self {
        Self { pending: Pending::new(MAX_PENDING), in_flight: Arc::new(Semaphore::new(in_flight)) }
    }
}

/// Separate queues, so that a burst of acquisitions or releases delays no renewal.
pub(crate) struct Queues {
    renewals: Queue,
    releases: Queue,
    writes: Queue,
    reads: Queue,
}

impl Default for Queues {
    fn default() -> Self {
        let [releases, writes, reads] = [MAX_IN_FLIGHT; 3].map(Queue::new);
        Self { renewals: Queue::new(MAX_RENEWALS_IN_FLIGHT), releases, writes, reads }
    }
}

impl Queues {
    /// Runs `work` on the keeper when its turn comes. Once started, it runs to its end.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        opened_in: &Process,
        work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        // Before the semaphores, whose locks a fork may have left taken.
        task::check_fork(opened_in.is_forked(), Inherited::Store).map_err(StoreError::refused)?;
        let purpose = Purpose::current();
        let queue = match purpose {
            Purpose::Renewal => &self.renewals,
            Purpose::Release => &self.releases,
            Purpose::Write => &self.writes,
            Purpose::Read => &self.reads,
        };
        let in_flight = Arc::clone(&queue.in_flight);
        let work = Box::pin(work);
        let queued = async move {
            let slot =
                task::unless_cancelled(in_flight.acquire_owned()).await.map_err(StoreError::refused)?;
            let work = SLOT.scope(Cell::new(slot.ok()), work);
            if purpose == Purpose::Release {
                return task::uncancellable(work).await;
            }
            check_caller()?;
            work.await
        };
        let keeper = Keeper::get().map_err(StoreError::refused)?;
        // Releases are cancelled while queued, too: one may be only the read before a write that will never follow.
        let request = queue.pending.spawn(&keeper, Kind::Other, queued).map_err(StoreError::refused)?;
        request.await.map_err(|_| keeper_ended())?
    }
}

/// Has the keeper do `work`, which goes on to its end even if the caller has stopped waiting.
#[cfg(feature = "zookeeper")]
pub(crate) async fn run_unqueued<T: Send + 'static>(
    opened_in: &Process,
    work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
) -> Result<T, StoreError> {
    task::check_fork(opened_in.is_forked(), Inherited::Store).map_err(StoreError::refused)?;
    let keeper = Keeper::get().map_err(StoreError::refused)?;
    keeper.spawn(Box::pin(work)).await.map_err(|_| keeper_ended())?
}

fn keeper_ended() -> StoreError {
    StoreError::unknown("the store's background task terminated")
}

/// Fails if the caller of the current request has gone. Call it before sending, after any wait for a connection.
pub(crate) fn check_caller() -> Result<(), StoreError> {
    if task::is_cancelled() { Err(StoreError::refused(task::CANCELLED)) } else { Ok(()) }
}

/// Lets the next request start while the current one waits for a stalled member.
#[cfg(feature = "etcd")]
pub(crate) fn yield_slot() {
    SLOT.try_with(|slot| drop(slot.take())).ok();
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;
    use std::task::{Context, Waker};

    use tokio::sync::oneshot;

    use super::*;

    fn start<F: Future>(request: F) -> std::pin::Pin<Box<F>> {
        let mut request = Box::pin(request);
        assert!(request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        request
    }

    #[tokio::test]
    async fn a_full_queue_refuses_the_excess_but_no_renewal_or_release() {
        let (queues, process) = (Queues::default(), Process::this());
        let stalled = |_| start(queues.run::<()>(&process, std::future::pending()));
        let _stalled: Vec<_> = (0..MAX_PENDING).map(stalled).collect();
        let error = queues.run(&process, async { Ok(()) }).await.unwrap_err();
        assert!(!error.is_unknown() && error.source().unwrap().to_string().contains("overloaded"));
        for purpose in [Purpose::Renewal, Purpose::Release, Purpose::Write] {
            purpose.scope(queues.run(&process, async { Ok(()) })).await.unwrap();
        }
    }

    #[tokio::test]
    async fn only_a_release_is_sent_after_its_caller_has_gone() {
        for purpose in [Purpose::Write, Purpose::Renewal, Purpose::Release] {
            let ((connect, connected), (server, received)) = (oneshot::channel(), oneshot::channel());
            let work = async move {
                connected.await.ok();
                check_caller().map(|()| server.send(()))
            };
            drop(start(purpose.scope(Queues::default().run(&Process::this(), work))));
            connect.send(()).ok();
            assert_eq!(received.await.is_ok(), purpose == Purpose::Release);
        }
    }
}

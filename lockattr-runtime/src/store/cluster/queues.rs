//! Bounded queues for the requests of a store.
//!
//! Invariant: requests wait on the keeper, so a caller whose runtime is blocked holds up nobody. One whose caller has gone
//! leaves its queue unsent. A locker repeats a release until the store has answered it.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::process::Process;
use crate::store::StoreError;
use crate::store::cells::purpose::Purpose;

/// How many requests of one queue the driver has at a time. It cannot take them back, and renewals wait behind them.
const MAX_IN_FLIGHT: usize = 64;
const MAX_RENEWALS_IN_FLIGHT: usize = 256;
/// How many requests one queue holds, including those in flight.
const MAX_PENDING: usize = 16_384;

tokio::task_local! {
    static REQUEST: InFlight;
}

struct InFlight {
    /// Closed when the caller has gone. `None` for a release, which is sent regardless.
    caller: Option<oneshot::Sender<()>>,
    #[cfg_attr(not(feature = "etcd"), allow(dead_code, reason = "it is held until the request ends"))]
    slot: Cell<Option<OwnedSemaphorePermit>>,
}

struct Queue {
    pending: Arc<Semaphore>,
    in_flight: Arc<Semaphore>,
}

impl Queue {
    fn new(in_flight: usize) -> Self {
        Self {
            pending: Arc::new(Semaphore::new(MAX_PENDING)),
            in_flight: Arc::new(Semaphore::new(in_flight)),
        }
    }
}

/// Separate queues, so that a burst of acquisitions or releases delays no renewal.
pub(in crate::store) struct Queues {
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
    pub(in crate::store) async fn run<T: Send + 'static>(
        &self,
        opened_in: &Process,
        work: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        // Before the semaphores, whose locks a fork may have left taken.
        super::check_process(opened_in)?;
        let purpose = Purpose::current();
        let queue = match purpose {
            Purpose::Renewal => &self.renewals,
            Purpose::Release => &self.releases,
            Purpose::Write => &self.writes,
            Purpose::Read => &self.reads,
        };
        let pending = Arc::clone(&queue.pending).try_acquire_owned().map_err(|_| {
            StoreError::refused(format!(
                "the store is overloaded: {MAX_PENDING} requests are pending; acquire fewer locks at once"
            ))
        })?;
        let in_flight = Arc::clone(&queue.in_flight);
        let (mut caller, _waiting) = oneshot::channel();
        let work = Box::pin(work);
        let queued = async move {
            let _pending = pending;
            let mut turn = pin!(in_flight.acquire_owned());
            let slot = poll_fn(|cx| match turn.as_mut().poll(cx) {
                Poll::Ready(slot) => Poll::Ready(slot.ok()),
                Poll::Pending => caller.poll_closed(cx).map(|()| None),
            });
            let slot = Cell::new(Some(slot.await.ok_or_else(abandoned)?));
            let request = InFlight { caller: (purpose != Purpose::Release).then_some(caller), slot };
            REQUEST
                .scope(request, async {
                    check_caller()?;
                    work.await
                })
                .await
        };
        super::run(opened_in, queued).await
    }
}

/// Fails if the caller of the current request has gone. Call it before sending, after any wait for a connection.
pub(in crate::store) fn check_caller() -> Result<(), StoreError> {
    let has_gone =
        REQUEST.try_with(|request| request.caller.as_ref().is_some_and(oneshot::Sender::is_closed));
    if matches!(has_gone, Ok(true)) { Err(abandoned()) } else { Ok(()) }
}

/// Lets the next request start while the current one waits for a stalled member.
#[cfg(feature = "etcd")]
pub(in crate::store) fn yield_slot() {
    REQUEST.try_with(|request| drop(request.slot.take())).ok();
}

fn abandoned() -> StoreError {
    StoreError::refused("the caller stopped waiting before the request was sent")
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;
    use std::task::{Context, Waker};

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

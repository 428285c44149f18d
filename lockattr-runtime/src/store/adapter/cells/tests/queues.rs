//! How many operations on custom cells run at once, and in which order.

use std::future::pending;
use std::task::{Context, Waker};

use tokio::sync::Semaphore;

use super::*;
use crate::error::StoreError;
use crate::lease::{KeyPosition, Mode};
use crate::rt::caller::Caller;
use crate::rt::env::{Env, SystemEnv};
use crate::rt::future::BoxFuture;
use crate::rt::keeper::Keeper;
use crate::store::adapter::cells::queues::RequestQueues;
use crate::store::{AcquireRequest, Audit, Cell, Cells, Change};
use crate::time::Moment;

type Operation<'a> = BoxFuture<'a, Result<(), StoreError>>;

const LONG_TTL: Duration = Duration::from_secs(60);

fn queues(max_concurrency: usize) -> RequestQueues {
    let env: Env = Arc::new(SystemEnv::new());
    RequestQueues::new(max_concurrency, &env)
}

fn poll_each(operations: &mut Vec<Operation<'_>>) {
    operations.retain_mut(|operation| {
        operation.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()
    });
}

/// Occupies the only slot for acquisitions.
fn hang(queues: &RequestQueues) -> Vec<Operation<'_>> {
    let mut operations: Vec<Operation<'_>> = vec![Box::pin(queues.acquisitions.run(LONG_TTL, 1, pending()))];
    poll_each(&mut operations);
    operations
}

#[tokio::test(start_paused = true)]
async fn the_limit_doubles_while_operations_succeed_up_to_the_maximum() {
    for (succeeds, expected) in [(true, [32, 64, 100, 100]), (false, [32; 4])] {
        let env: Env = Arc::new(crate::SimMachine::new(1));
        let (queues, responses, started) =
            (RequestQueues::new(100, &env), Semaphore::new(0), AtomicU64::new(0));
        let request = || async {
            started.fetch_add(1, Ordering::Relaxed);
            responses.acquire().await.unwrap().forget();
            succeeds.then_some(()).ok_or_else(|| StoreError::refused("slow down"))
        };
        let mut burst = (0..500)
            .map(|_| -> Operation<'_> { Box::pin(queues.acquisitions.run(LONG_TTL, 1, request())) })
            .collect();
        for running in expected {
            // Otherwise the task's budget would limit how many operations make progress.
            tokio::task::unconstrained(async { poll_each(&mut burst) }).await;
            assert_eq!(started.swap(0, Ordering::Relaxed), running);
            responses.add_permits(running.try_into().unwrap());
        }
    }
}

#[tokio::test]
async fn the_excess_is_rejected_unsent_until_a_caller_is_cancelled() {
    let queues = queues(1);
    let hanging = hang(&queues);
    let acquire = || {
        Caller::with_queue_timeout(Some(Duration::ZERO)).scope(Box::pin(queues.acquisitions.run(
            LONG_TTL,
            1,
            async { Ok(()) },
        )))
    };
    assert!(acquire().await.unwrap_err().granted_no_key());
    Caller::with_queue_timeout(Some(Duration::ZERO))
        .scope(Box::pin(queues.releases.run(LONG_TTL, 1, async { Ok(()) })))
        .await
        .unwrap();
    drop(hanging);
    acquire().await.unwrap();
}

#[tokio::test]
async fn an_operation_that_is_not_polled_loses_its_slot() {
    let queues = queues(1);
    let _hanging = hang(&queues);
    Caller::with_queue_timeout(Some(TTL))
        .scope(Box::pin(queues.acquisitions.run(SECOND, 1, async { Ok(()) })))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_queued_acquisition_is_rejected_while_most_of_its_timeout_remains() {
    for (timeout, expected) in [(SECOND * 3 / 4, SECOND / 4), (SECOND * 15 / 4, SECOND / 2)] {
        let queues = queues(1);
        let _hanging = hang(&queues);
        let acquisition = Box::pin(queues.acquisitions.run(LONG_TTL, 1, async { Ok(()) }));
        let mut operations: Vec<Operation<'_>> =
            vec![Box::pin(Caller::with_queue_timeout(Some(timeout)).scope(acquisition))];
        poll_each(&mut operations);
        // The keeper's timers fire in order.
        Keeper::get_or_start().unwrap().sleep_until(Moment::now() + expected + SECOND / 10).await;
        poll_each(&mut operations);
        assert!(operations.is_empty(), "{timeout:?}");
    }
}

#[tokio::test]
async fn a_burst_of_combined_joins_is_admitted_gradually() {
    struct Silent;

    impl Cells for Silent {
        type Version = ();

        fn name(&self) -> &'static str {
            "silent"
        }

        async fn read(&self, _: &str) -> Result<Cell<()>, StoreError> {
            pending().await
        }

        async fn replace(&self, _: &str, (): &(), _: Change<'_>) -> Result<Option<()>, StoreError> {
            pending().await
        }

        async fn scan(
            &self,
            _: &str,
            _: Option<&str>,
            _: usize,
        ) -> Result<Vec<(String, Cell<()>)>, StoreError> {
            pending().await
        }

        async fn audit(&self) -> Result<Audit, StoreError> {
            pending().await
        }
    }

    let store = &CellStore::built_in(Silent);
    let join = |n: u32| -> Operation<'_> {
        let lease = Lease {
            mode: Mode::Shared,
            position: KeyPosition::Only,
            ..Lease::new(n.to_string(), Owner::random(), LONG_TTL)
        };
        let request = AcquireRequest { queue_timeout: Some(Duration::ZERO), ..AcquireRequest::new([lease]) };
        Box::pin(async move { store.acquire(&request).await.map(drop) })
    };

    // The others are rejected unsent.
    let mut burst = (0..100).map(join).collect();
    poll_each(&mut burst);
    assert_eq!(burst.len(), 32);
}

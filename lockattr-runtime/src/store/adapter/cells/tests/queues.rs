//! How many operations on custom cells run at once, and in which order.

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::error::StoreError;
use crate::lease::KeyPosition;
use crate::rt::caller::Caller;
use crate::rt::env::Env;
use crate::store::AcquireRequest;
use crate::store::dispatch::{Demand, Dispatcher, Priority};
use crate::{Locker, SimMachine};

/// On paused time, it ends once every other task waits.
const MOMENT: Duration = Duration::from_millis(1);

fn dispatcher(max_slots: usize) -> Dispatcher {
    let env: Env = Arc::new(SimMachine::new(1));
    Dispatcher::adaptive(max_slots, &env)
}

async fn run(
    dispatcher: Dispatcher,
    priority: Priority,
    queue_timeout: Option<Duration>,
    work: impl Future<Output = Result<(), StoreError>> + Send + 'static,
) -> Result<(), StoreError> {
    let demand = Demand::of(&[Lease::new("k", Owner::random(), 60 * SECOND)]);
    Caller::with_queue_timeout(queue_timeout)
        .scope(Box::pin(dispatcher.run_operation_for(priority, demand, work)))
        .await
}

/// A dispatcher whose only slot for acquisitions is occupied, and the caller of that operation.
async fn hanging_dispatcher() -> (Dispatcher, JoinSet<Result<(), StoreError>>) {
    let (dispatcher, mut caller) = (dispatcher(1), JoinSet::new());
    caller.spawn(run(dispatcher.clone(), Priority::Other, None, std::future::pending()));
    sleep(MOMENT).await;
    (dispatcher, caller)
}

#[tokio::test(start_paused = true)]
async fn the_limit_doubles_while_operations_succeed_up_to_the_maximum() {
    for (succeeds, expected) in [(true, [32, 64, 100, 100]), (false, [32; 4])] {
        let (dispatcher, mut burst) = (dispatcher(100), JoinSet::new());
        let (responses, started) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicU64::new(0)));
        for _ in 0..500 {
            let (responses, started) = (Arc::clone(&responses), Arc::clone(&started));
            burst.spawn(run(dispatcher.clone(), Priority::Other, None, async move {
                started.fetch_add(1, Ordering::Relaxed);
                responses.acquire().await.unwrap().forget();
                succeeds.then_some(()).ok_or_else(|| StoreError::refused("slow down"))
            }));
        }
        for running in expected {
            sleep(MOMENT).await;
            assert_eq!(started.swap(0, Ordering::Relaxed), running);
            responses.add_permits(running.try_into().unwrap());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn operations_that_outlast_their_callers_do_not_raise_the_limit() {
    let (dispatcher, started) = (dispatcher(100), Arc::new(AtomicU64::new(0)));
    for _ in 0..2 {
        let mut callers = JoinSet::new();
        for _ in 0..100 {
            let started = Arc::clone(&started);
            callers.spawn(run(dispatcher.clone(), Priority::Other, None, async move {
                started.fetch_add(1, Ordering::Relaxed);
                sleep(SECOND / 2).await;
                Ok(())
            }));
        }
        sleep(SECOND / 4).await;
        drop(callers);
        sleep(SECOND).await;
        assert_eq!(started.swap(0, Ordering::Relaxed), 32);
    }
}

#[tokio::test(start_paused = true)]
async fn the_excess_is_rejected_unsent_until_a_caller_is_cancelled() {
    let (dispatcher, caller) = hanging_dispatcher().await;
    let send = |priority| run(dispatcher.clone(), priority, Some(Duration::ZERO), async { Ok(()) });

    sleep(2 * SECOND).await;
    let error = send(Priority::Other).await.unwrap_err();
    assert!(!error.is_unknown() && error.retry_after().is_some(), "{error}");
    send(Priority::Release(Owner::random())).await.unwrap();

    drop(caller);
    sleep(MOMENT).await;
    send(Priority::Other).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_operation_that_hangs_loses_its_slot() {
    let (dispatcher, _caller) = hanging_dispatcher().await;
    timeout(3 * SECOND, run(dispatcher, Priority::Other, None, async { Ok(()) })).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_queued_release_ends_with_its_caller() {
    let (dispatcher, started) = (dispatcher(1), Arc::new(AtomicU64::new(0)));
    for _ in 0..10 {
        let started = Arc::clone(&started);
        let release = run(dispatcher.clone(), Priority::Release(Owner::random()), None, async move {
            started.fetch_add(1, Ordering::Relaxed);
            std::future::pending().await
        });
        timeout(MOMENT, release).await.unwrap_err();
    }
    sleep(60 * SECOND).await;
    assert_eq!(started.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_paused_machine_stops_its_operations() {
    let (cells, machine) = (MockCells::default(), SimMachine::new(1));
    let (store, lease) = (CellStore::simulated(cells.clone(), &machine), lease());
    let mut acquisition = Box::pin(expect_grant(&store, &lease));

    machine.pause();
    timeout(SECOND, &mut acquisition).await.unwrap_err();
    assert_eq!(cells.requests(), 0);
    machine.resume();
    acquisition.await;
}

#[tokio::test(start_paused = true)]
async fn joins_that_are_not_combined_take_turns() {
    let cells = MockCells::default();
    cells.delay_reads();
    let (store, mut joins) = (CellStore::simulated(cells.clone(), &SimMachine::new(1)), JoinSet::new());
    for _ in 0..20 {
        let store = store.clone();
        joins.spawn(async move { expect_grant(&store, &Lease { mode: Mode::Shared, ..lease() }).await });
    }
    joins.join_all().await;
    assert_eq!(cells.requests(), 2 * 20);
}

#[tokio::test(start_paused = true)]
async fn a_queued_acquisition_is_rejected_while_most_of_its_timeout_remains() {
    for (limit, expected) in [(SECOND * 3 / 4, SECOND / 4), (SECOND * 15 / 4, SECOND / 2)] {
        let ((dispatcher, _caller), started) = (hanging_dispatcher().await, Instant::now());
        run(dispatcher, Priority::Other, Some(limit), async { Ok(()) }).await.unwrap_err();
        assert_eq!(started.elapsed(), expected, "{limit:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_combined_joins_is_admitted_gradually() {
    let cells = MockCells::default();
    cells.stall_after(0);
    let (store, mut burst) = (CellStore::simulated(cells, &SimMachine::new(1)), JoinSet::new());
    for number in 0..100 {
        let lease = Lease {
            mode: Mode::Shared,
            position: KeyPosition::Only,
            ..Lease::new(number.to_string(), Owner::random(), 60 * SECOND)
        };
        let request = AcquireRequest {
            queue_timeout: Some(Duration::ZERO),
            ..AcquireRequest::new([Lease { is_from_locker: true, ..lease }])
        };
        let store = store.clone();
        burst.spawn(async move { store.acquire(&request).await });
    }

    // The others are rejected unsent.
    while timeout(SECOND, burst.join_next()).await.is_ok_and(|ended| ended.is_some()) {}
    assert_eq!(burst.len(), 32);
}

/// On the keeper, each request would take so long that the paused clock would reach its timeout first.
#[tokio::test(start_paused = true)]
async fn a_simulated_locker_keeps_an_ordinary_store_on_paused_time() {
    let locker = Locker::simulated(CellStore::new(MockCells::default()), &SimMachine::new(1));
    let started = Instant::now();

    locker.lock("k").run(async |_| sleep(600 * SECOND).await).await.unwrap();
    locker.lock_many(["a", "b"]).read(true).run(async |_| ()).await.unwrap();
    let ticket = locker.lock("ticket").acquire().await.unwrap().detach().await.unwrap();
    locker.renew(&ticket).await.unwrap();
    locker.release(&ticket).await.unwrap();
    assert!(started.elapsed() < 601 * SECOND);
}

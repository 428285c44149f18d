use std::future::pending;
use std::task::{Context, Waker};

use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::*;
use crate::error::format_causes;
use crate::lease::Owner;

const SECOND: Duration = Duration::from_secs(1);

/// One slot of each kind, and room for `max_pending` operations.
fn dispatcher(max_pending: usize) -> Dispatcher {
    let limits = SlotLimits { renewals: 1, releases: 1, others: 1 };
    Dispatcher::with_options(limits, max_pending, None, true)
}

fn poll_once<F: Future>(call: F) -> Pin<Box<F>> {
    let mut call = Box::pin(call);
    assert!(call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    call
}

async fn request(dispatcher: &Dispatcher, priority: Priority, latency: Duration) -> Result<(), StoreError> {
    let response = async move {
        sleep(latency).await;
        Ok(())
    };
    priority.scope(dispatcher.send_request_in_slot(response)).await
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_rejects_the_excess_but_no_renewal_or_release() {
    let dispatcher = dispatcher(2);
    let _stalled =
        [(); 2].map(|()| poll_once(dispatcher.send_request_in_slot(pending::<Result<(), StoreError>>())));
    let error = request(&dispatcher, Priority::Other, SECOND).await.unwrap_err();
    assert!(!error.is_unknown() && format_causes(&error).contains("overloaded"));
    for priority in [Priority::Renewal, Priority::Release(Owner::random())] {
        request(&dispatcher, priority, SECOND).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_release_sends_further_requests_after_cancellation() {
    let (dispatcher, owner) = (dispatcher(2), Owner::random());
    for priority in [Priority::Acquisition(owner), Priority::Renewal, Priority::Release(owner)] {
        let (inner, (server, received)) = (dispatcher.clone(), oneshot::channel());
        let read_and_write = async move {
            request(&inner, priority, SECOND).await?;
            inner.send_request_in_slot(async { Ok::<_, StoreError>(server.send(())) }).await
        };
        timeout(SECOND / 2, dispatcher.run_operation(priority, read_and_write)).await.unwrap_err();
        assert_eq!(received.await.is_ok(), priority == Priority::Release(owner));
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_waits_indefinitely_for_its_owners_acquisition() {
    let (dispatcher, owner, started) = (dispatcher(2), Owner::random(), tokio::time::Instant::now());
    timeout(SECOND, request(&dispatcher, Priority::Acquisition(owner), SECOND * 60)).await.unwrap_err();
    request(&dispatcher, Priority::Release(owner), Duration::ZERO).await.unwrap();
    assert!(started.elapsed() >= SECOND * 60);
}

#[tokio::test(start_paused = true)]
async fn a_queue_timeout_reports_overload_only_if_other_requests_succeeded() {
    for (latency, is_overloaded) in [(SECOND * 6, true), (SECOND * 60, false)] {
        let dispatcher = dispatcher(3);
        let _ahead = [(); 2].map(|()| poll_once(request(&dispatcher, Priority::Other, latency)));
        let error = request(&dispatcher, Priority::Other, latency).await.unwrap_err();
        assert_eq!((error.is_unknown(), error.retry_after().is_some()), (false, is_overloaded));
    }
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_acquisition_reports_its_response_only_if_it_was_sent() {
    let (dispatcher, priority) = (dispatcher(2), Priority::Acquisition(Owner::random()));
    let gone = Caller { is_abandoned: true, ..Caller::default() };
    let unstarted = poll_once(request(&dispatcher, priority, SECOND));
    assert!(!gone.scope(unstarted).await.unwrap_err().is_unknown());

    let [sent, queued] = [(); 2].map(|()| poll_once(request(&dispatcher, priority, SECOND)));
    sleep(SECOND / 2).await;
    assert!(!gone.scope(queued).await.unwrap_err().is_unknown());
    gone.scope(sent).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_peak_of_callers_with_a_timeout_is_served_near_capacity_and_starves_no_other() {
    // The capacity is 500 operations in the peak's five seconds.
    let dispatcher = Dispatcher::simulated(SlotLimits { renewals: 1, releases: 1, others: 2 });
    let mut calls = JoinSet::new();
    for call in 0..5_000 {
        let dispatcher = dispatcher.clone();
        calls.spawn(async move {
            let acquisition = request(&dispatcher, Priority::Acquisition(Owner::random()), SECOND / 50);
            if call % 100 == 0 {
                timeout(2 * SECOND, acquisition).await.expect("a patient caller has starved").unwrap();
                return true;
            }
            matches!(timeout(SECOND / 2, acquisition).await, Ok(Ok(())))
        });
        sleep(SECOND / 1_000).await;
    }
    let served = calls.join_all().await.into_iter().filter(|is_served| *is_served).count();
    assert!(served >= 400, "{served} calls were served");
}

#[tokio::test(start_paused = true)]
async fn only_a_recent_cancellation_puts_the_newest_acquisition_first() {
    let owner = Owner::random();
    for (priority, cancelled_after, expected) in [
        (Priority::Acquisition(owner), SECOND * 3, [2, 1, 0]),
        (Priority::Acquisition(owner), SECOND, [0, 1, 2]),
        (Priority::Renewal, SECOND * 3, [0, 1, 2]),
        (Priority::Release(owner), SECOND * 3, [0, 1, 2]),
    ] {
        let (dispatcher, mut calls) = (dispatcher(8), JoinSet::new());
        let _running = poll_once(request(&dispatcher, priority, SECOND * 4));
        timeout(cancelled_after, request(&dispatcher, priority, Duration::ZERO)).await.unwrap_err();
        for call in 0..3 {
            let dispatcher = dispatcher.clone();
            calls.spawn(
                async move { request(&dispatcher, priority, SECOND / 10).await.map(|()| call).unwrap() },
            );
        }
        assert_eq!(calls.join_all().await, expected, "{priority:?}, cancelled after {cancelled_after:?}");
    }
}

/// As on etcd, callers give up between two requests, and never in the queue.
#[tokio::test(start_paused = true)]
async fn a_peak_of_operations_with_several_requests_is_served_near_capacity() {
    // The capacity is 533 operations in the peak's five seconds.
    let dispatcher = Dispatcher::simulated(SlotLimits { renewals: 1, releases: 1, others: 16 });
    let mut calls = JoinSet::new();
    for _ in 0..1_250 {
        let (dispatcher, inner) = (dispatcher.clone(), dispatcher.clone());
        let priority = Priority::Acquisition(Owner::random());
        let requests = async move {
            for _ in 0..3 {
                request(&inner, priority, SECOND / 20).await?;
            }
            Ok::<_, StoreError>(())
        };
        calls.spawn(async move {
            timeout(SECOND / 2, dispatcher.run_operation(priority, requests)).await.is_ok()
        });
        sleep(SECOND / 250).await;
    }
    let served = calls.join_all().await.into_iter().filter(|is_served| *is_served).count();
    assert!(served >= 300, "{served} calls were served");
}

#[tokio::test(start_paused = true)]
async fn an_operation_that_backs_off_lets_others_pass_and_then_queues_again() {
    let dispatcher = dispatcher(2);
    let (inner, started) = (dispatcher.clone(), tokio::time::Instant::now());
    let delayed = dispatcher.run_operation(Priority::Other, async move {
        request(&inner, Priority::Other, SECOND).await?;
        requeue();
        sleep(SECOND).await;
        request(&inner, Priority::Other, SECOND).await.map(|()| started.elapsed().as_secs())
    });
    let other = async {
        request(&dispatcher, Priority::Other, SECOND * 2).await.map(|()| started.elapsed().as_secs())
    };
    let (delayed, other) = tokio::join!(biased; delayed, other);
    assert_eq!((other.unwrap(), delayed.unwrap()), (3, 4));
}

#[test]
fn an_overload_advises_connections_only_on_a_store_that_has_a_pool() {
    let dispatcher = Dispatcher::new(SlotLimits::MULTIPLEXED);
    for error in [dispatcher.0.overloaded_error(), overloaded_error()] {
        assert!(!format_causes(&error).contains("lockattr_connections"));
    }

    dispatcher.set_overload_advice("raise `lockattr_connections`");
    assert!(format_causes(&dispatcher.0.overloaded_error()).ends_with(", or raise `lockattr_connections`"));
}

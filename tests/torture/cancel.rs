//! Cancels futures, and catches their panics.

use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// The payload of a panic that a body raises on purpose.
pub(crate) struct InjectedPanic;

/// When to drop a future.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CancelPoint {
    After(Duration),
    /// After this many polls, whatever the future waits for.
    AfterPolls(usize),
}

/// Polls `work` until it is ready or reaches the cancellation point, and then drops it at once.
pub(crate) async fn cancel_at<T>(work: impl Future<Output = T>, point: CancelPoint) -> Option<T> {
    let mut work = Some(Box::pin(work));
    let (limit, mut remaining) = match point {
        CancelPoint::After(limit) => (limit, usize::MAX),
        CancelPoint::AfterPolls(polls) => (Duration::MAX, polls),
    };
    let mut end = pin!(tokio::time::sleep(limit));
    let done = std::future::poll_fn(|cx| {
        let Some(running) = work.as_mut().filter(|_| remaining > 0) else { return Poll::Ready(None) };
        remaining -= 1;
        if let Poll::Ready(done) = running.as_mut().poll(cx) {
            return Poll::Ready(Some(done));
        }
        if remaining == 0 {
            return Poll::Ready(None);
        }
        end.as_mut().poll(cx).map(|()| None)
    })
    .await;
    drop(work.take());
    done
}

/// Polls `work`, and drops it if it panics.
pub(crate) async fn catch_panic<T>(work: impl Future<Output = T>) -> Result<T, Box<dyn Any + Send>> {
    let mut work = Some(Box::pin(work));
    let done = std::future::poll_fn(|cx| {
        let Some(running) = work.as_mut() else { return Poll::Pending };
        match catch_unwind(AssertUnwindSafe(|| running.as_mut().poll(cx))) {
            Ok(Poll::Ready(done)) => Poll::Ready(Ok(done)),
            Ok(Poll::Pending) => Poll::Pending,
            Err(panic) => Poll::Ready(Err(panic)),
        }
    })
    .await;
    drop(work.take());
    done
}

/// Keeps injected panics out of the output.
pub(crate) fn silence_injected_panics() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !info.payload().is::<InjectedPanic>() {
            previous_hook(info);
        }
    }));
}

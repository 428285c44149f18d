//! Requests that wait on the keeper for a connection.
//!
//! Invariants: a request leaves the queue when its caller has gone, unless it is a release. A request that has been sent
//! runs to its end.

#[cfg(any(feature = "etcd", feature = "kubernetes-core", feature = "zookeeper"))]
pub(crate) mod queues;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::{Semaphore, watch};
use tokio::task::JoinError;

use crate::rt::keeper::Keeper;

/// The most requests of [`Kind::Other`] that a store accepts at once, and the most releases.
const LIMIT: usize = 32_768;

pub(crate) const FULL: &str = "the store is overloaded: too many requests of this process are waiting for it; limit how \
                               many tasks acquire locks at once";
pub(crate) const CANCELLED: &str = "the request was cancelled before it was sent";

tokio::task_local! {
    /// Closed once the caller of the current request has gone.
    static CALLER: Option<watch::Receiver<()>>;
    static ABANDONED: ();
}

/// Renewals are never rejected: the locks that were admitted limit their number. The locker retries a rejected release.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Renewal,
    Release,
    Other,
}

/// The pending requests of one store.
pub(crate) struct Pending {
    releases: Arc<Semaphore>,
    others: Arc<Semaphore>,
}

impl Default for Pending {
    fn default() -> Self {
        Self::new(LIMIT)
    }
}

impl Pending {
    pub(crate) fn new(limit: usize) -> Self {
        Self { releases: Arc::new(Semaphore::new(limit)), others: Arc::new(Semaphore::new(limit)) }
    }

    /// Starts `request` on the keeper. Dropping the returned future cancels the request's waits in [`unless_cancelled`].
    pub(crate) fn spawn<T: Send + 'static, R: Future<Output = T> + Send + 'static>(
        &self,
        keeper: &Keeper,
        kind: Kind,
        request: R,
    ) -> Result<impl Future<Output = Result<T, JoinError>> + use<T, R>, &'static str> {
        let room = if kind == Kind::Release { &self.releases } else { &self.others };
        let permit = (kind != Kind::Renewal).then(|| Arc::clone(room).try_acquire_owned());
        let permit = permit.transpose().map_err(|_| FULL)?;
        let (mut waiting, caller) = (kind != Kind::Release).then(|| watch::channel(())).unzip();
        // Boxed, because the block below would store it twice.
        let request = Box::pin(request);
        let mut task = keeper.spawn(CALLER.scope(caller, async move {
            let _permit = permit;
            request.await
        }));
        Ok(poll_fn(move |cx| {
            if ABANDONED.try_with(|()| ()).is_ok() {
                drop(waiting.take());
            }
            Pin::new(&mut task).poll(cx)
        }))
    }
}

/// What a forked child has inherited, which selects the wording of the error.
#[derive(Clone, Copy)]
pub(crate) enum Inherited {
    Store,
    #[cfg(feature = "redis")]
    RedisStore,
    Quorum,
}

/// Rejects a request in a forked child, which has neither its parent's threads nor its connections.
///
/// Call it before taking any mutex or semaphore: the fork may have left them locked.
pub(crate) fn check_fork(is_forked: bool, inherited: Inherited) -> Result<(), &'static str> {
    if !is_forked {
        return Ok(());
    }
    Err(match inherited {
        Inherited::Store => "this process was forked after the store was opened; open it again in the child",
        #[cfg(feature = "redis")]
        Inherited::RedisStore => {
            "this process was forked after the store was created; create a new one in the child"
        }
        Inherited::Quorum => {
            "this process was forked after the quorum was created; create a new one in the child"
        }
    })
}

/// Awaits a store call whose caller has gone: what is still queued is cancelled, and what was sent reports its outcome.
pub(crate) fn abandoned<F: Future>(call: F) -> impl Future<Output = F::Output> {
    ABANDONED.scope((), call)
}

/// Runs the rest of the current request even if its caller has gone.
#[cfg(any(feature = "etcd", feature = "kubernetes-core", feature = "zookeeper"))]
fn uncancellable<F: Future>(rest: F) -> impl Future<Output = F::Output> {
    CALLER.scope(None, rest)
}

/// The caller of a request, for a task that sends it on the request's behalf.
pub(crate) struct Caller(Option<watch::Receiver<()>>);

impl Caller {
    pub(crate) fn current() -> Self {
        Self(CALLER.try_with(Clone::clone).ok().flatten())
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.0.as_ref().is_some_and(|caller| caller.has_changed().is_err())
    }
}

/// Whether the caller of the current request has gone.
pub(crate) fn is_cancelled() -> bool {
    Caller::current().is_gone()
}

/// Waits for the current request's `turn`, or fails once its caller has gone.
///
/// A request that need not wait always proceeds. A locker cannot know that an acquisition was never sent, and keeps
/// releasing it until it would have expired, whereas one release settles an acquisition that was granted.
pub(crate) async fn unless_cancelled<T>(turn: impl Future<Output = T>) -> Result<T, &'static str> {
    let mut turn = pin!(turn);
    if let Poll::Ready(turn) = poll_fn(|cx| Poll::Ready(turn.as_mut().poll(cx))).await {
        return Ok(turn);
    }
    let Ok(Some(mut caller)) = CALLER.try_with(Clone::clone) else { return Ok(turn.await) };
    let mut gone = pin!(caller.changed());
    poll_fn(|cx| match gone.as_mut().poll(cx) {
        Poll::Ready(_) => Poll::Ready(Err(CANCELLED)),
        Poll::Pending => turn.as_mut().poll(cx).map(Ok),
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[test]
    fn abandoned_releases_have_their_own_limit() {
        let (queue, keeper) = (Pending::new(1), Keeper::get().expect("it starts"));
        let rejection = |kind| queue.spawn(&keeper, kind, pending::<()>()).err();
        assert_eq!([Kind::Release, Kind::Release, Kind::Other].map(rejection), [None, Some(FULL), None]);
    }

    #[tokio::test]
    async fn a_full_queue_accepts_only_renewals_and_releases_until_a_caller_leaves() {
        let (queue, keeper) = (Pending::new(1), Keeper::get().expect("it starts"));
        let first =
            queue.spawn(&keeper, Kind::Other, unless_cancelled(pending::<()>())).expect("it is empty");
        let rejection = |kind| queue.spawn(&keeper, kind, async {}).err();
        assert_eq!([Kind::Other, Kind::Renewal, Kind::Release].map(rejection), [Some(FULL), None, None]);
        assert_eq!(abandoned(first).await.ok(), Some(Err(CANCELLED)));
        assert_eq!(rejection(Kind::Other), None);
    }
}

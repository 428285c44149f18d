//! The grace period on real servers. Each locker has its own connections, and so stands for a process.
//!
//! The tests in modules named `slow` wait for elections or for long grace periods.

mod mysql;
mod postgres;
mod redis_losses;
mod redis_others;
mod relay;

use std::time::Duration;

use lockattr::store::custom::Store;
use lockattr::{Guard, LockBuilder, LockError, Locker, LossCause};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::servers::redis::with_grace;

/// So long that no regular renewal can reveal a loss.
const TTL: Duration = Duration::from_secs(600);
const PATIENCE: Duration = Duration::from_secs(90);

async fn connect(url: &str) -> Locker {
    Locker::connect(&with_grace(url)).await.unwrap()
}

fn with_parameter(url: &str, parameter: &str) -> String {
    let url = with_grace(url);
    format!("{url}{}{parameter}", if url.contains('?') { '&' } else { '?' })
}

/// The result of a call whose grace period is so long that it fails instead of waiting.
async fn call_without_patience(url: &str) -> Result<(), LockError> {
    let locker = Locker::connect(&with_parameter(url, "lockattr_grace=3000")).await?;
    locker.lock("impatient").run(async |_| ()).await
}

async fn assert_no_grace(url: &str) {
    call_without_patience(url).await.unwrap();
}

async fn assert_grace(url: &str) {
    let error = call_without_patience(url).await.unwrap_err();
    let text = error.to_string();
    assert!(
        error.is_retryable() && text.contains("grace period") && text.contains("lockattr_grace=0"),
        "{text}"
    );
}

/// A locker whose calls fail in a grace period, and which has just checked its server.
async fn impatient_locker(url: &str) -> Locker {
    let locker = Locker::connect(&with_parameter(url, "lockattr_grace=3000")).await.unwrap();
    locker.lock("first").run(async |_| ()).await.unwrap();
    locker
}

/// Makes one call of each kind, each as the first in over a second.
async fn make_rare_calls(locker: &Locker) {
    for request in [
        locker.lock("rare"),
        locker.lock_many(["rare:1", "rare:2"]),
        locker.lock("rare:read").read(true),
        locker.lock("rare:permit").permits(2),
        locker.lock("rare:job").once_per(Duration::from_millis(1)),
    ] {
        sleep(Duration::from_millis(1100)).await;
        request.run(async |_| ()).await.unwrap();
    }
}

/// After a promotion behind open connections, each locker's next call carries its check, and must fail.
async fn assert_rare_calls_meet_grace(url: &str, promote: impl AsyncFnOnce()) {
    let mut lockers = Vec::new();
    for _ in 0..4 {
        lockers.push(impatient_locker(url).await);
    }
    promote().await;
    sleep(Duration::from_millis(1100)).await;

    for request in [
        lockers[0].lock("late"),
        lockers[1].lock_many(["late:1", "late:2"]),
        lockers[2].lock("late:read").read(true),
        lockers[3].lock("late:job").once_per(Duration::from_secs(86_400)),
    ] {
        let error = request.acquire().await.unwrap_err().to_string();
        assert!(error.contains("grace period"), "{error}");
    }
}

async fn audit_text(store: &impl Store) -> String {
    format!("{:?}", store.audit().await.unwrap())
}

async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    let met = async {
        while !condition().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, met).await.expect("the condition is met in the end");
}

/// One lock of each kind, with the key at which a rival meets it.
struct Holders(Vec<(&'static str, Guard)>);

impl Holders {
    async fn exclusive(locker: &Locker) -> Self {
        Self::acquire([("one", locker.lock("one")), ("last", locker.lock_many(["first", "last"]))]).await
    }

    async fn of_each_kind(locker: &Locker) -> Self {
        let shared = [("read", locker.lock("read").read(true)), ("permit", locker.lock("permit").permits(2))];
        let job = [("job", locker.lock("job").once_per(Duration::from_secs(86_400)))];
        let all = [Self::exclusive(locker).await, Self::acquire(shared).await, Self::acquire(job).await];
        Self(all.into_iter().flat_map(|holders| holders.0).collect())
    }

    async fn acquire(requests: impl IntoIterator<Item = (&'static str, LockBuilder)>) -> Self {
        let mut guards = Vec::new();
        for (key, request) in requests {
            guards.push((key, request.expires(TTL).wait(PATIENCE).acquire().await.unwrap()));
        }
        Self(guards)
    }

    /// Has `rival` acquire each key, and counts those that their earlier holder then still took for its own.
    async fn count_overlaps(&self, rival: &Locker) -> usize {
        let mut rivals = JoinSet::new();
        for (key, guard) in &self.0 {
            let (request, earlier) = (rival.lock(*key).wait(PATIENCE), guard.held());
            rivals.spawn(async move {
                let guard = request.acquire().await.unwrap();
                assert!(guard.token() > earlier.token());
                earlier.is_held()
            });
        }
        rivals.join_all().await.into_iter().filter(|overlaps| *overlaps).count()
    }

    async fn assert_stopped_before(&self, rival: &Locker) {
        assert_eq!(self.count_overlaps(rival).await, 0);
    }

    async fn assert_lost_as_unconfirmed(&self) {
        wait_until(async || self.0.iter().all(|(_, guard)| !guard.is_held())).await;
        for (key, guard) in &self.0 {
            let error = guard.check().unwrap_err();
            assert!(matches!(error, LockError::Lost { cause: LossCause::Unconfirmed, .. }), "{key}: {error}");
        }
    }

    async fn assert_kept_against(&self, rival: &Locker) {
        for (key, guard) in &self.0 {
            let error = rival.lock(*key).acquire().await.unwrap_err();
            assert!(error.is_busy() && guard.is_held(), "{key}: {error}");
        }
    }
}

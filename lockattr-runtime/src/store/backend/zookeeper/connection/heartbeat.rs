//! Checks that a session's heartbeats keep reaching the leader.
//!
//! Followers respond to pings even while the leader is paused. When the leader resumes, it may commit a new marker and
//! then expire that marker's session, which it has not heard from. So a heartbeat is a `sync` request, which needs a
//! response from the leader. A long gap between successful heartbeats reveals a pause of the leader or of this process,
//! and makes the session *stale*: it gets no more markers.
//!
//! Invariant: a session that was stale once stays stale.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zookeeper_client::Client;

use crate::time::Moment;

/// A session that sends heartbeats until it is dropped or stale.
pub(crate) struct HeartbeatSession<C = Client> {
    pub(crate) client: C,
    /// The [`Moment`], in nanoseconds, at which the session becomes stale unless another heartbeat succeeds.
    stale_at_nanos: AtomicU64,
}

impl HeartbeatSession {
    /// Starts sending heartbeats on the session of `client`. The client must have just connected, because connecting
    /// counts as the first heartbeat.
    pub(crate) fn start(client: Client, max_gap: Duration) -> Arc<Self> {
        let monitored =
            Arc::new(Self { client, stale_at_nanos: AtomicU64::new((Moment::now() + max_gap).as_nanos()) });
        let sync = |client: Client| async move { client.sync("/").await.is_ok() };
        tokio::spawn(send_heartbeats(Arc::downgrade(&monitored), max_gap, sync));
        monitored
    }
}

impl<C> HeartbeatSession<C> {
    /// Whether the gap between successful heartbeats has been too long. If so, the leader might expire the session
    /// before a lease that starts `now` has ended.
    pub(crate) fn has_missed_heartbeats(&self, now: Moment) -> bool {
        now.as_nanos() > self.stale_at_nanos.load(Ordering::Relaxed)
    }
}

/// Sends a heartbeat every quarter of `max_gap` until the session is dropped or stale. It does not wait for the
/// previous response, so each response may take up to three quarters of `max_gap`.
async fn send_heartbeats<C, F>(session: Weak<HeartbeatSession<C>>, max_gap: Duration, sync: impl Fn(C) -> F)
where
    C: Clone + Send + Sync + 'static,
    F: Future<Output = bool> + Send + 'static,
{
    loop {
        sleep(max_gap / 4).await;
        let sent = Moment::now();
        let Some(session) = session.upgrade().filter(|session| !session.has_missed_heartbeats(sent)) else {
            return;
        };
        let response = timeout(max_gap, sync(session.client.clone()));
        tokio::spawn(async move {
            if response.await == Ok(true) && !session.has_missed_heartbeats(Moment::now()) {
                session.stale_at_nanos.fetch_max((sent + max_gap).as_nanos(), Ordering::Relaxed);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_session_survives_slow_heartbeats_unless_they_exceed_the_maximum_gap() {
        let max_gap = Duration::from_secs(6);
        let survives = async |round_trip: Duration| {
            let deadline = AtomicU64::new((Moment::now() + max_gap).as_nanos());
            let session = Arc::new(HeartbeatSession { client: (), stale_at_nanos: deadline });
            let sync = |()| async move {
                sleep(round_trip).await;
                true
            };
            timeout(max_gap * 3 / 2, send_heartbeats(Arc::downgrade(&session), max_gap, sync)).await.ok();
            !session.has_missed_heartbeats(Moment::now())
        };
        assert_eq!(tokio::join!(survives(max_gap * 11 / 20), survives(max_gap * 9 / 10)), (true, false));
    }
}

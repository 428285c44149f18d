//! Checks that the leader keeps hearing of a session.
//!
//! Followers answer pings while the leader is paused. When it resumes, it may commit a new marker and then expire its
//! session. Only the leader answers a `sync`, so a gap between those reveals its pauses, as well as this process's.
//!
//! Invariant: a session that was stale once stays stale.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use zookeeper_client::Client;

use crate::time::Moment;

/// A session that sends heartbeats until it is dropped or stale.
pub(super) struct Monitored {
    pub(super) client: Client,
    /// The [`Moment`] at which it turns stale without another heartbeat.
    deadline: AtomicU64,
}

impl Monitored {
    /// `client` must have just connected.
    pub(super) fn start(client: Client, max_gap: Duration) -> Arc<Self> {
        let monitored =
            Arc::new(Self { client, deadline: AtomicU64::new((Moment::now() + max_gap).as_nanos()) });
        tokio::spawn(beat(Arc::downgrade(&monitored), max_gap));
        monitored
    }

    /// Whether the leader may expire the session before a lease that starts `now` has ended.
    pub(super) fn is_stale(&self, now: Moment) -> bool {
        now.as_nanos() > self.deadline.load(Ordering::Relaxed)
    }
}

async fn beat(session: Weak<Monitored>, max_gap: Duration) {
    let mut sent = Moment::now();
    loop {
        sleep(Moment::now().until(sent + max_gap / 2)).await;
        let Some(session) = session.upgrade() else { return };
        sent = Moment::now();
        let response = timeout(max_gap, session.client.sync("/")).await;
        if !matches!(response, Ok(Ok(()))) || session.is_stale(Moment::now()) {
            return;
        }
        session.deadline.store((sent + max_gap).as_nanos(), Ordering::Relaxed);
    }
}

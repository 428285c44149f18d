//! A load balancer whose failover silences every open connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use lockattr::store::custom::Store;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::common::{fill_pool, lease, must_acquire};
use crate::servers::proxy;

pub(super) struct LoadBalancer {
    pub(super) address: SocketAddr,
    failover: Arc<Notify>,
}

impl LoadBalancer {
    pub(super) async fn start(server: SocketAddr) -> Self {
        let failover = Arc::new(Notify::new());
        let failed_over = Arc::clone(&failover);
        // The latency makes the burst overlap, and so fills the pool.
        let server = proxy::with_latency(server, Duration::from_millis(20)).await.unwrap();
        let forward = |mut client, mut server| async move {
            tokio::select! {
                _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
                () = failed_over.notified() => std::future::pending().await,
            }
        };
        Self { address: proxy::start(server, forward).await.unwrap(), failover }
    }

    pub(super) fn fail_over(&self) {
        self.failover.notify_waiters();
    }

    pub(super) async fn assert_renewal_survives_failover(
        &self,
        store: impl Store + Clone,
        before_failover: impl AsyncFnOnce(),
    ) {
        let job = lease("job");
        must_acquire(&store, &job).await;
        fill_pool(&store).await;
        before_failover().await;

        self.fail_over();
        // A holder with `expires = 15` has time for three attempts.
        for _ in 0..3 {
            if let Ok(Ok(_)) = timeout(Duration::from_millis(2500), store.renew(&job)).await {
                return;
            }
        }
        panic!("every attempt used a dead connection");
    }
}

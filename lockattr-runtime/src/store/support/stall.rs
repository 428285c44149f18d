//! Detects that the connections in a driver's pool have gone silent, as after the failover of a load balancer.
//!
//! A retry would take one dead connection after another, so the store replaces the whole client.

use std::pin::pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};

const MIN_STALL_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Detects that one driver client has stopped getting responses to its requests.
#[derive(Default)]
pub(crate) struct StallDetector {
    /// How long the client may get no response before it counts as stalled. This is twice the latency of its first
    /// response, within fixed bounds, so that the client of a slow server is not replaced repeatedly.
    stall_timeout: OnceLock<Duration>,
    success_count: AtomicU64,
}

impl StallDetector {
    /// Awaits `request`. Calls `on_stall` meanwhile if this client has worked before but now gets no responses at all.
    pub(crate) async fn run_detecting_stall<T, E>(
        &self,
        request: impl Future<Output = Result<T, E>>,
        on_stall: impl FnOnce(),
    ) -> Result<T, E> {
        let (sent, responses) = (Instant::now(), self.success_count.load(Ordering::Relaxed));
        let mut request = pin!(request);
        let response = match self.stall_timeout.get() {
            None => request.await,
            Some(&limit) => {
                if let Ok(response) = timeout(limit, &mut request).await {
                    response
                } else {
                    if self.success_count.load(Ordering::Relaxed) == responses {
                        on_stall();
                    }
                    request.await
                }
            }
        };
        if response.is_ok() {
            self.success_count.fetch_add(1, Ordering::Relaxed);
            self.stall_timeout
                .get_or_init(|| (sent.elapsed() * 2).clamp(MIN_STALL_TIMEOUT, MAX_STALL_TIMEOUT));
        }
        response
    }

    /// How many requests have succeeded.
    pub(crate) fn success_count(&self) -> u64 {
        self.success_count.load(Ordering::Relaxed)
    }
}

//! Detects that the connections in a driver's pool have gone silent, as after the failover of a load balancer.
//!
//! A retry would take one dead connection after another, so the store replaces the whole client.

use std::pin::pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};

const MIN_SILENCE: Duration = Duration::from_secs(1);
const MAX_SILENCE: Duration = Duration::from_secs(3);

/// Detects that one driver client has stopped getting responses to its requests.
#[derive(Default)]
pub(crate) struct StallDetector {
    /// How long the client may get no response before it counts as stalled. This is twice the latency of its first
    /// response, within fixed bounds, so that the client of a slow server is not replaced repeatedly.
    max_silence: OnceLock<Duration>,
    responses: AtomicU64,
}

impl StallDetector {
    /// Awaits `request`. Calls `on_stall` meanwhile if this client has worked before but now gets no responses at all.
    pub(crate) async fn watch<T, E>(
        &self,
        request: impl Future<Output = Result<T, E>>,
        on_stall: impl FnOnce(),
    ) -> Result<T, E> {
        let (sent, responses) = (Instant::now(), self.responses.load(Ordering::Relaxed));
        let mut request = pin!(request);
        let response = match self.max_silence.get() {
            None => request.await,
            Some(&limit) => {
                if let Ok(response) = timeout(limit, &mut request).await {
                    response
                } else {
                    if self.responses.load(Ordering::Relaxed) == responses {
                        on_stall();
                    }
                    request.await
                }
            }
        };
        if response.is_ok() {
            self.responses.fetch_add(1, Ordering::Relaxed);
            self.max_silence.get_or_init(|| (sent.elapsed() * 2).clamp(MIN_SILENCE, MAX_SILENCE));
        }
        response
    }

    /// How many requests have succeeded.
    #[cfg(feature = "mongodb-core")]
    pub(crate) fn responses(&self) -> u64 {
        self.responses.load(Ordering::Relaxed)
    }
}

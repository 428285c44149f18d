//! Replaces a client whose pooled connections are dead.
//!
//! A client also receives no responses from a slow server or during a failover, but in those cases a new client would
//! only add handshakes.
//!
//! Invariant: a client that receives no responses stays in use until a new client has completed a write while the old
//! one still receives none.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mongodb::bson::{doc, oid::ObjectId};
use mongodb::options::ReadPreference;
use tokio::time::{sleep, timeout};

use super::client::CachedClient;
use super::{Connection, RESPONSE_TIMEOUT};
use crate::store::backend::mongodb::{COMMAND_TIMEOUT, error};
use crate::store::support::dns;
use crate::store::support::stall::StallDetector;
use crate::time::Moment;

/// How long an unresponsive client gets to complete a ping before a replacement client is created.
const PING_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait after a new client works, before replacing the old one. A server that resumes after a stall may
/// respond on a new connection slightly before it does on an old one.
const DELAY_BEFORE_REPLACING_CLIENT: Duration = Duration::from_millis(200);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// If a replaced client later receives a response, the server was only slow. For this long afterwards, a ping gets more
/// time before a client is replaced again.
const ASSUME_SERVER_SLOW_FOR: Duration = Duration::from_secs(60);
const DNS_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A period in which a client has received no response. Holds only the client's stall detector, so that it does not
/// keep the client's connections open.
pub(super) struct SilentPeriod {
    stall_detector: Arc<StallDetector>,
    response_count_at_start: u64,
    noticed_at: Moment,
}

impl SilentPeriod {
    fn new(client: &CachedClient) -> Self {
        Self {
            stall_detector: Arc::clone(&client.stall_detector),
            response_count_at_start: client.stall_detector.success_count(),
            noticed_at: Moment::now(),
        }
    }

    fn has_received_response(&self) -> bool {
        self.stall_detector.success_count() != self.response_count_at_start
    }
}

impl Connection {
    /// Spawns a task that replaces the client `stalled` if it stays unresponsive while a new client works. Does nothing
    /// if such a task is already running. Must run on the keeper.
    pub(super) fn spawn_client_replacement(self: &Arc<Self>, stalled: &Arc<CachedClient>) {
        if !self.clients.is_current(stalled) {
            return;
        }
        let Ok(mut last) = Arc::clone(&self.last_replaced_silence).try_lock_owned() else { return };

        let (this, stalled, silence) = (Arc::clone(self), Arc::clone(stalled), SilentPeriod::new(stalled));
        tokio::spawn(async move {
            tokio::spawn(ping_through_stall_detector(Arc::clone(&stalled)));

            // If the previously replaced client got a response after all, the server is slow. Give the ping more time
            // then, since it may be waiting for a connection from a full pool.
            let is_slow = last.as_ref().is_some_and(|last| {
                last.has_received_response()
                    && silence.noticed_at.since(last.noticed_at) < ASSUME_SERVER_SLOW_FOR
            });
            sleep(if is_slow { COMMAND_TIMEOUT } else { PING_TIMEOUT }).await;

            let limit = RESPONSE_TIMEOUT + this.clients.measure_extra_time_for_dns().await;
            let Ok(Some(replacement)) =
                timeout(limit, this.build_and_probe_replacement_client(&stalled, &silence)).await
            else {
                return;
            };

            sleep(DELAY_BEFORE_REPLACING_CLIENT).await;
            if !silence.has_received_response() {
                this.clients.replace_if_current(&stalled, replacement);
                *last = Some(silence);
            }
        });
    }

    /// Spawns a task that replaces the client `failed` if DNS has become too slow for its connect timeout. Its requests
    /// then fail instead of stalling.
    pub(super) fn spawn_dns_check(self: &Arc<Self>, failed: &Arc<CachedClient>) {
        if !failed.should_check_dns.swap(false, Ordering::Relaxed) {
            return;
        }
        let (this, failed) = (Arc::clone(self), Arc::clone(failed));
        tokio::spawn(async move {
            let extra_time = this.clients.measure_extra_time_for_dns().await;
            if !extra_time.is_zero()
                && let Ok(replacement) = this.clients.build_with_same_credentials(&failed)
                && replacement.connects_within(extra_time + dns::LOOKUP_TIMEOUT).await
            {
                this.clients.replace_if_current(&failed, replacement);
                return;
            }
            // Do not keep a dropped store's connections open meanwhile.
            let client = Arc::downgrade(&failed);
            drop((this, failed));
            sleep(DNS_CHECK_INTERVAL).await;
            if let Some(client) = client.upgrade() {
                client.should_check_dns.store(true, Ordering::Relaxed);
            }
        });
    }

    /// Creates a new client, and returns it once it has reached the server. Returns `None` if `stalled` receives a
    /// response first, or if the new client cannot log in.
    async fn build_and_probe_replacement_client(
        &self,
        stalled: &Arc<CachedClient>,
        silence: &SilentPeriod,
    ) -> Option<Arc<CachedClient>> {
        if silence.has_received_response() {
            return None;
        }
        let mut candidate = self.clients.build_with_same_credentials(stalled).ok()?;
        let mut may_log_in_again = true;
        while !silence.has_received_response() {
            // Probe with a deletion that matches no document, but waits for the journal and a majority like any write.
            // A ping could succeed while the server is too slow for writes.
            let probe = async {
                let w = candidate.deployment.acknowledgment(&candidate.client).await?;
                let records = self.collection_of(&candidate.client, w);
                records.find_one_and_delete(doc! {"_id": ObjectId::new()}).max_time(COMMAND_TIMEOUT).await
            };
            match probe.await {
                Ok(_) => return Some(candidate),
                // A denial, as for a read-only user, also proves that the new client reaches the server.
                Err(error) if error::is_denied_or_unsupported(&error) => return Some(candidate),
                Err(error) if error::auth_failure(&error::request_error(&error)).is_none() => {
                    sleep(PROBE_INTERVAL).await;
                }
                Err(_) if std::mem::take(&mut may_log_in_again) => {
                    candidate = self.clients.build_if_credentials_changed(stalled).await?;
                }
                Err(_) => break,
            }
        }
        None
    }
}

/// Pings the primary, so that the client's stall detector sees a response if the client still works. An error counts as
/// a response too: the driver has then noticed the failure, and reconnects by itself.
async fn ping_through_stall_detector(cached: Arc<CachedClient>) {
    let admin = cached.client.database("admin");
    let ping = admin.run_command(doc! {"ping": 1}).selection_criteria(ReadPreference::Primary.into());
    cached.stall_detector.run_detecting_stall(timeout(RESPONSE_TIMEOUT, ping), || {}).await.ok();
}

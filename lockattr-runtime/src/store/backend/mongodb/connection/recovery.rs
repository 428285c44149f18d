//! Replaces a client whose pooled connections are dead.
//!
//! A slow server or a failover is just as silent, but there a new client would only add handshakes.
//!
//! Invariant: a silent client stays in use until another one has completed a write during its silence.

use std::sync::Arc;
use std::time::Duration;

use mongodb::bson::{doc, oid::ObjectId};
use mongodb::options::ReadPreference;
use tokio::time::{sleep, timeout};

use super::client::CachedClient;
use super::{Connection, RESPONSE_TIMEOUT};
use crate::store::backend::mongodb::{MAX_TIME, error};
use crate::store::support::stall::StallDetector;
use crate::time::Moment;

/// How long the silent client has for its ping before another client is created.
const PING_TIMEOUT: Duration = Duration::from_millis(500);
/// A server that resumes after a stall may respond to a new connection slightly before an old one.
const SWAP_GRACE_PERIOD: Duration = Duration::from_millis(200);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How long the server counts as slow after a replacement that proved needless.
const SLOW_SERVER_PERIOD: Duration = Duration::from_secs(60);

/// A period in which a client has received no response. It does not keep the client open.
pub(super) struct Silence {
    stalls: Arc<StallDetector>,
    responses: u64,
    noticed_at: Moment,
}

impl Silence {
    fn new(client: &CachedClient) -> Self {
        Self {
            stalls: Arc::clone(&client.stalls),
            responses: client.stalls.responses(),
            noticed_at: Moment::now(),
        }
    }

    fn has_ended(&self) -> bool {
        self.stalls.responses() != self.responses
    }
}

impl Connection {
    /// Starts trying to replace `stalled`, unless that is already in progress. Must run on the keeper.
    pub(super) fn recover(self: &Arc<Self>, stalled: &Arc<CachedClient>) {
        if !self.clients.is_replaceable(stalled) {
            return;
        }
        let Ok(mut last) = Arc::clone(&self.last_replacement).try_lock_owned() else { return };
        let (this, stalled, silence) = (Arc::clone(self), Arc::clone(stalled), Silence::new(stalled));
        tokio::spawn(async move {
            tokio::spawn(ping(Arc::clone(&stalled)));
            // On a slow server, the ping may be queued behind a full pool.
            let is_slow = last.as_ref().is_some_and(|last| {
                last.has_ended() && silence.noticed_at.since(last.noticed_at) < SLOW_SERVER_PERIOD
            });
            sleep(if is_slow { MAX_TIME } else { PING_TIMEOUT }).await;
            let Ok(Some(replacement)) =
                timeout(RESPONSE_TIMEOUT, this.find_working_client(&stalled, &silence)).await
            else {
                return;
            };
            sleep(SWAP_GRACE_PERIOD).await;
            if !silence.has_ended() {
                this.clients.swap(&stalled, replacement);
                *last = Some(silence);
            }
        });
    }

    /// Returns a new client once it works, or `None` if the silence ends first.
    async fn find_working_client(
        &self,
        stalled: &Arc<CachedClient>,
        silence: &Silence,
    ) -> Option<Arc<CachedClient>> {
        if silence.has_ended() {
            return None;
        }
        let mut candidate = self.clients.duplicate(stalled).ok()?;
        let mut may_log_in_again = true;
        while !silence.has_ended() {
            // Matches no document, but waits for the journal and a majority like any write. A ping would overtake those.
            let records = self.collection_of(&candidate.client);
            match records.find_one_and_delete(doc! {"_id": ObjectId::new()}).max_time(MAX_TIME).await {
                Ok(_) => return Some(candidate),
                // A user that may only read has reached the server too.
                Err(error) if error::is_denied_or_unsupported(&error) => return Some(candidate),
                Err(error) if error::auth_failure(&error::request_error(&error)).is_none() => {
                    sleep(PROBE_INTERVAL).await;
                }
                Err(_) if std::mem::take(&mut may_log_in_again) => {
                    candidate = self.clients.with_new_credentials(stalled).await?;
                }
                Err(_) => break,
            }
        }
        None
    }
}

/// An error ends the silence too: the driver has then noticed the failure, and reconnects by itself.
async fn ping(cached: Arc<CachedClient>) {
    let admin = cached.client.database("admin");
    let ping = admin.run_command(doc! {"ping": 1}).selection_criteria(ReadPreference::Primary.into());
    cached.stalls.watch(timeout(RESPONSE_TIMEOUT, ping), || {}).await.ok();
}

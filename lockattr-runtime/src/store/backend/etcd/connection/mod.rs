//! The connections to a cluster's members.
//!
//! Invariant: all of the driver's work runs on the keeper, and a request that was sent runs to completion even if its
//! caller has gone. Every request has a timeout, and no write is sent twice unless etcd has rejected it.

mod connector;
#[cfg(feature = "etcd-tls-no-provider")]
mod unverified;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{Client, Error};
use tokio::sync::{Mutex, OnceCell, Semaphore};
use tokio::time::{Instant, timeout};

pub(super) use self::connector::Connector;
use super::error::{
    FailedRequestOutcome, classify, error_message, is_auth_disabled, is_login_required, is_permanent,
    is_token_outdated, request_error,
};
use crate::error::StoreError;
use crate::rt::keeper::Keeper;
use crate::store::dispatch::{self, Dispatcher, SlotLimits};

/// How long a response may take. It exceeds the locker's own timeout of five seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// The minimum time to wait for a member's response before later requests go to the next member, and a read is retried
/// there.
const MIN_HEDGE_DELAY: Duration = Duration::from_millis(400);
/// The maximum time to wait for a member's response before switching to the next member. The wait grows from
/// [`MIN_HEDGE_DELAY`] with the cluster's latency.
const MAX_HEDGE_DELAY: Duration = Duration::from_secs(3);
/// How many unused etcd leases may be revoked concurrently. Any beyond this limit are left to expire.
const MAX_CONCURRENT_LEASE_REVOCATIONS: usize = 1_024;

pub(super) struct Connection {
    members: Vec<Member>,
    connector: Connector,
    /// How long the last successful read took.
    last_read_latency_ms: AtomicU64,
    /// The index of the member that requests go to.
    current_member_index: AtomicUsize,
    pub(super) dispatcher: Dispatcher,
    revocation_permits: Arc<Semaphore>,
}

struct Member {
    address: String,
    client: OnceCell<Arc<Client>>,
    /// A client without credentials, which is used instead of `client` while the cluster has authentication disabled.
    anonymous_client: OnceCell<Arc<Client>>,
    /// When the last refresh of an outdated token began.
    last_token_refresh: Mutex<Option<Instant>>,
}

impl Member {
    fn new(address: String, client: OnceCell<Arc<Client>>) -> Self {
        Self { address, client, anonymous_client: OnceCell::new(), last_token_refresh: Mutex::default() }
    }

    async fn get_or_connect_with_credentials(&self, connector: &Connector) -> Result<Arc<Client>, Error> {
        self.client.get_or_try_init(|| connector.connect(&self.address)).await.cloned()
    }

    /// Sends a request, and resends it if etcd requires a new login first, which the driver does not handle.
    async fn send_with_login_retry<T, W>(
        &self,
        connector: &Connector,
        client: Arc<Client>,
        request: &impl Fn(Arc<Client>) -> W,
    ) -> Result<T, Error>
    where
        W: Future<Output = Result<T, Error>>,
    {
        let sent_at = Instant::now();
        match Box::pin(request(Arc::clone(&client))).await {
            Err(error) if is_token_outdated(&error) => {}
            Err(error) if is_login_required(&error) && self.anonymous_client.initialized() => {
                return Box::pin(request(self.get_or_connect_with_credentials(connector).await?)).await;
            }
            response => return response,
        }
        let mut login = self.last_token_refresh.lock().await;
        // Refresh the token only if no refresh has begun since this request was sent, so that all rejected requests
        // share one login.
        if login.is_none_or(|began| began < sent_at) {
            let began = Instant::now();
            client.refresh_token().await?;
            *login = Some(began);
        }
        drop(login);
        Box::pin(request(client)).await
    }
}

impl Connection {
    /// Creates a `Connection` to the members at `addresses`, without contacting them yet.
    pub(super) fn new(addresses: Vec<String>, connector: Connector) -> Self {
        let members = addresses.into_iter().map(|address| Member::new(address, OnceCell::new())).collect();
        Self::from_members(members, connector)
    }

    fn from_members(members: Vec<Member>, connector: Connector) -> Self {
        Self {
            members,
            connector,
            last_read_latency_ms: AtomicU64::new(0),
            current_member_index: AtomicUsize::new(0),
            dispatcher: Dispatcher::new(SlotLimits::MULTIPLEXED),
            revocation_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_LEASE_REVOCATIONS)),
        }
    }

    /// Uses the application's client, which chooses among the members itself.
    pub(super) fn from_client(client: Client) -> Self {
        let client = OnceCell::new_with(Some(Arc::new(client)));
        let member = Member::new("the client's members".to_owned(), client);
        Self::from_members(vec![member], Connector::default())
    }

    pub(super) fn hosts(&self) -> String {
        self.members.iter().map(|member| &*member.address).collect::<Vec<_>>().join(",")
    }

    pub(super) fn is_forked(&self) -> bool {
        self.dispatcher.is_forked()
    }

    pub(super) fn current_member(&self) -> usize {
        self.current_member_index.load(Ordering::Relaxed) % self.members.len()
    }

    /// Sends later requests to the next member, unless another request has already switched.
    pub(super) fn switch_to_next_member_if_current(&self, member: usize) {
        let next = (member + 1) % self.members.len();
        self.current_member_index.compare_exchange(member, next, Ordering::Relaxed, Ordering::Relaxed).ok();
    }

    /// Returns the client for the member with this index, and connects on first use. Must run on the keeper.
    pub(super) async fn get_or_connect_member_client(&self, member: usize) -> Result<Arc<Client>, Error> {
        let member = &self.members[member];
        if let Some(client) = member.client.get().or(member.anonymous_client.get()) {
            return Ok(Arc::clone(client));
        }
        match member.get_or_connect_with_credentials(&self.connector).await {
            Err(error) if is_auth_disabled(&error) => {
                let connector = self.connector.without_credentials();
                member.anonymous_client.get_or_try_init(|| connector.connect(&member.address)).await.cloned()
            }
            client => client,
        }
    }

    /// How long a member may take before the next is tried: enough round trips for TCP, TLS, a login and a request.
    fn hedge_delay(&self) -> Duration {
        (Duration::from_millis(self.last_read_latency_ms.load(Ordering::Relaxed)) * 6)
            .clamp(MIN_HEDGE_DELAY, MAX_HEDGE_DELAY)
    }

    /// Sends an idempotent request to one member after another, until one responds.
    pub(super) async fn send_idempotent<T, W>(
        self: &Arc<Self>,
        request: impl Fn(Arc<Client>) -> W + Send + Sync + 'static,
    ) -> Result<T, StoreError>
    where
        T: Send + 'static,
        W: Future<Output = Result<T, Error>> + Send,
    {
        let this = Arc::clone(self);
        let operation = async move {
            let (mut why, members) = (String::new(), this.members.len());
            let mut misconfigured = vec![false; members];
            for round in 0..2 * members {
                dispatch::fail_if_caller_cancelled()?;

                let (member, sent_at) = (this.current_member(), Instant::now());
                // The first pass over the members uses a short timeout. If none responded, the second pass allows the
                // full timeout.
                let limit = if round < members { this.hedge_delay() } else { RESPONSE_TIMEOUT };
                let response = async {
                    this.members[member]
                        .send_with_login_retry(
                            &this.connector,
                            this.get_or_connect_member_client(member).await?,
                            &request,
                        )
                        .await
                };

                match timeout(limit, response).await {
                    Ok(Ok(response)) => {
                        let latency = u64::try_from(sent_at.elapsed().as_millis()).unwrap_or(u64::MAX);
                        this.last_read_latency_ms.store(latency.max(1), Ordering::Relaxed);
                        return Ok(response);
                    }
                    Ok(Err(error)) if classify(&error) == FailedRequestOutcome::Rejected => {
                        return Err(request_error(&error));
                    }
                    Ok(Err(error)) => {
                        misconfigured[member] = is_permanent(&error);
                        why = format!("{}: {}", this.members[member].address, error_message(&error));
                    }
                    Err(_) => {
                        why = format!("{}: no response within {limit:?}", this.members[member].address);
                    }
                }

                this.switch_to_next_member_if_current(member);
                // In the second pass, give up after one member has failed slowly, but only if the cluster's latency is
                // known. Otherwise the first pass may have been too short for every member.
                let knows_latency = this.last_read_latency_ms.load(Ordering::Relaxed) > 0;
                if knows_latency && round >= members && sent_at.elapsed() >= MAX_HEDGE_DELAY / 2 {
                    break;
                }
            }

            Err(StoreError::refused(why).not_retryable_if(!misconfigured.contains(&false)))
        };

        self.dispatcher.send_request_in_slot(operation).await
    }

    /// Sends a request that must be applied at most once.
    pub(super) async fn send_at_most_once<T, W>(
        self: &Arc<Self>,
        request: impl Fn(Arc<Client>) -> W + Send + Sync + 'static,
    ) -> Result<T, StoreError>
    where
        T: Send + 'static,
        W: Future<Output = Result<T, Error>> + Send,
    {
        let this = Arc::clone(self);
        let operation = async move {
            let (member, hedge_delay) = (this.current_member(), this.hedge_delay());
            let client = timeout(hedge_delay, this.get_or_connect_member_client(member)).await;
            let Ok(Ok(client)) = client else {
                this.switch_to_next_member_if_current(member);
                let why = client.map(|failed| failed.err().as_ref().map(error_message).unwrap_or_default());
                let why = why.unwrap_or_else(|_| format!("no response within {hedge_delay:?}"));
                return Err(StoreError::refused(format!("{}: {why}", this.members[member].address)));
            };

            dispatch::fail_if_caller_cancelled()?;
            let mut response =
                Box::pin(this.members[member].send_with_login_retry(&this.connector, client, &request));
            let response = if let Ok(response) = timeout(hedge_delay, &mut response).await {
                response
            } else {
                this.switch_to_next_member_if_current(member);
                if this.members.len() > 1 {
                    dispatch::release_slot_early();
                }
                let timed_out =
                    |_| StoreError::unknown(format!("etcd did not respond within {RESPONSE_TIMEOUT:?}"));
                timeout(RESPONSE_TIMEOUT, response).await.map_err(timed_out)?
            };

            response.map_err(|error| {
                if classify(&error) != FailedRequestOutcome::Rejected {
                    this.switch_to_next_member_if_current(member);
                }
                request_error(&error)
            })
        };

        self.dispatcher.send_request_in_slot(operation).await
    }

    /// Creates an etcd lease that lasts for at least `span`, with no key attached yet.
    pub(super) async fn create_etcd_lease_and_return_id(
        self: &Arc<Self>,
        span: Duration,
    ) -> Result<i64, StoreError> {
        let seconds = i64::try_from(span.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        let granted = self
            .send_idempotent(move |client| async move { client.lease_client().grant(seconds, None).await });
        let granted = granted.await?;
        // Reject a missing or shorter etcd lease: the marker would disappear early, and the held key would look free.
        if granted.id() == 0 || granted.ttl() < seconds {
            return Err(StoreError::refused(format!(
                "the server did not grant a lease of {seconds} s; use etcd 3.4 or later"
            ))
            .not_retryable());
        }
        Ok(granted.id())
    }

    /// Revokes an etcd lease in the background; an ID of 0 is ignored. If the revocation fails, the lease expires by
    /// itself.
    pub(super) fn revoke_lease_in_background(self: &Arc<Self>, lease: i64) {
        let Some(keeper) = Keeper::get_or_start().ok().filter(|_| lease != 0) else { return };
        let Ok(slot) = Arc::clone(&self.revocation_permits).try_acquire_owned() else { return };
        let this = Arc::clone(self);
        keeper.spawn(async move {
            let _slot = slot;
            if let Ok(client) = this.get_or_connect_member_client(this.current_member()).await {
                timeout(RESPONSE_TIMEOUT, client.lease_client().revoke(lease)).await.ok();
            }
        });
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.is_forked() {
            // Leak the clients in a forked child: the driver's tasks stayed in the parent process, so their queues may
            // be locked forever here.
            std::mem::forget(std::mem::take(&mut self.members));
        }
    }
}

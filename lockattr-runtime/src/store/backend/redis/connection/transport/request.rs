//! Sends scripts and commands to one node, and waits for its replicas.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, RedisError, Value};

use super::batch;
use super::batch_queue::ScriptOp;
use super::info::ServerInfo;
use super::link::{Companions, NodeConnection};
use super::node::Node;
use crate::error::{Capability, StoreError};
use crate::lease::Lease;
use crate::rt::caller::{Caller, fail_if_abandoned};
use crate::store::backend::redis::queries::Script;
use crate::store::backend::redis::{codec, error};
use crate::time::Moment;
use crate::timeouts::MIN_ATTEMPT_TIMEOUT;

/// The maximum time from sending a write until the replicas acknowledge it. `WAIT` blocks the connection's other
/// requests meanwhile. The locker must get the error about the replicas instead of timing out.
const REPLICA_ACK_TIMEOUT: Duration = MIN_ATTEMPT_TIMEOUT.saturating_sub(Duration::from_millis(200));

/// Appends a script's keys and arguments to the command. As a generic, it would compile the whole path for each script.
pub(crate) type Fill<'a> = &'a (dyn Fn(&mut Cmd, &Node) + Sync);

/// Sends a script to `node`. `fill` appends the keys and arguments. `is_asking` sends `ASKING` first, for a key that is
/// migrating to this server. The inner `Result` has the driver's unconverted error.
pub(crate) async fn send_script(
    node: &Arc<Node>,
    script: &Script,
    is_asking: bool,
    fill: Fill<'_>,
) -> Result<Result<ScriptReply, RedisError>, StoreError> {
    let connection = node.get_or_connect().await?;
    node.eviction.reject_acquisition_if_evictable(script)?;
    let command = |name: &str, script: &str| {
        // Enough for a request about one key, so that the buffer does not grow.
        let mut command = Cmd::with_capacity(12, 256);
        command.arg(name).arg(script);
        fill(&mut command, node);
        command
    };
    let sent = (node.required_replica_acks() > 0).then(Moment::now);

    // Each `WAIT` blocks the connection, so concurrent grants share a later one instead of bringing their own.
    let brings_wait = sent.is_some()
        && script.is_acquisition_script()
        && connection.requests_in_flight() == 0
        && connection.replica_acks.expects_grant();
    let replicas = if brings_wait { node.required_replica_acks() } else { 0 };
    let mut companions = Companions { is_asking, replicas, is_replicated: false };

    let response = connection.run_script(script, &mut companions, &command).await;
    let sent = sent.filter(|_| !companions.is_replicated);
    Ok(ScriptReply::new(response, script, node, connection, sent))
}

/// If another request is in flight, sends the request as part of a batch instead of running `script` for it. Returns `None`
/// if the caller has to send the request alone.
pub(crate) async fn send_in_batch_if_busy(
    node: &Arc<Node>,
    script: &Script,
    lease: &Lease,
    operation: ScriptOp,
    fill: Fill<'_>,
) -> Result<Option<ScriptReply>, StoreError> {
    node.check_not_forked()?;
    fail_if_abandoned()?;
    // Requests to a cluster node are never batched, because the keys of one script must share a hash slot.
    let Some(connection) = node
        .get_or_start_connecting()?
        .filter(|connection| !node.is_cluster() && batch::should_batch(connection))
    else {
        return Ok(None);
    };
    node.eviction.reject_acquisition_if_evictable(script)?;
    let sent = (node.required_replica_acks() > 0).then(Moment::now);
    let response = batch::try_send_in_batch(node, &connection, lease, operation).await?;
    let reply = match response {
        Some(response) => ScriptReply::new(response, script, node, connection, sent),
        // The batch may have applied the request before it failed, so even an abandoned one needs its own response.
        None => Caller::default().scope(Box::pin(send_script(node, script, false, fill))).await?,
    };
    reply.map(Some).map_err(|error| error::to_store_error(&error, Some(script)))
}

/// Sends one command.
pub(crate) async fn send_command(node: &Arc<Node>, command: &Cmd) -> Result<Value, StoreError> {
    let connection = node.get_or_connect().await?;
    connection.send(command).await.map_err(|error| {
        node.handle_request_error(&connection, &error);
        error::to_store_error(&error, None)
    })
}

/// Fetches the server's `INFO`.
pub(crate) async fn fetch_server_info(node: &Arc<Node>) -> Result<ServerInfo, StoreError> {
    let connection = node.get_or_connect().await?;
    ServerInfo::fetch(&connection).await.map_err(|error| {
        node.handle_request_error(&connection, &error);
        error::to_store_error(&error, None)
    })
}

pub(crate) struct ScriptReply {
    pub(crate) value: Value,
    /// The node and connection that carried the request, and when it was sent, for `wait_for_replicas`. `None` if no
    /// replica acknowledgements are required.
    write_to_acknowledge: Option<(Arc<Node>, Arc<NodeConnection>, Moment)>,
}

impl ScriptReply {
    /// `sent` is when the request was sent, or `None` if replicas need not acknowledge it.
    fn new(
        response: Result<Value, RedisError>,
        script: &Script,
        node: &Arc<Node>,
        connection: Arc<NodeConnection>,
        sent: Option<Moment>,
    ) -> Result<Self, RedisError> {
        if node.required_replica_acks() > 0
            && script.is_acquisition_script()
            && !response.as_ref().is_ok_and(codec::is_grant)
        {
            connection.replica_acks.record_rejection();
        }

        let value = response.inspect_err(|error| node.handle_request_error(&connection, error))?;
        Ok(Self { value, write_to_acknowledge: sent.map(|sent| (Arc::clone(node), connection, sent)) })
    }

    /// Waits until the configured number of replicas has acknowledged the write. Until then the lease must not be
    /// considered valid, because a failover could lose it. `ttl` is the lease's TTL, which limits the wait.
    pub(crate) async fn wait_for_replicas(&self, ttl: Duration) -> Result<(), StoreError> {
        let Some((node, connection, sent)) = self.write_to_acknowledge.clone() else { return Ok(()) };
        // Waits for at most an eighth of the TTL, because the locker times out after a sixth and would not see a later
        // error.
        let end = sent + REPLICA_ACK_TIMEOUT.min(ttl / 8);
        // The `WAIT` runs on the keeper. Other locks' requests wait for it, and would be blocked if it ran in a
        // caller's future that is no longer polled.
        let keeper = Arc::clone(node.get_or_start_keeper().map_err(StoreError::unknown)?);
        keeper.spawn(require_replica_acks(node, connection, end)).await.map_err(StoreError::unknown)?
    }
}

async fn require_replica_acks(
    node: Arc<Node>,
    connection: Arc<NodeConnection>,
    end: Moment,
) -> Result<(), StoreError> {
    let wanted = node.required_replica_acks();
    let connection = &*connection;
    let send_wait = |command| async move { connection.send(&command).await };

    match connection.replica_acks.wait_and_count_acked_replicas(send_wait, wanted, end).await {
        Ok(replicas) if replicas >= wanted => Ok(()),
        Ok(replicas) => {
            // Missing acknowledgements may mean that a failover has replaced this server. Reconnecting finds the
            // current primary.
            node.discard_connection_if_current(connection.id);
            Err(StoreError::unknown(format!(
                "{replicas} of the {wanted} replicas that `replicas` requires acknowledged the write, so a failover \
                 could lose it; restore the missing replicas"
            ))
            .with_failed_capability(Capability::Renew))
        }
        Err(error) => {
            node.handle_request_error(connection, &error);
            // The write before the `WAIT` has been applied, so the outcome is unknown.
            if error.code() == Some("NOPERM") {
                let why = "the Redis user lacks the `+wait` permission, which `replicas` requires";
                return Err(StoreError::unknown(why).lasting());
            }
            Err(StoreError::unknown(error::to_store_error(&error, None).cause_message()))
        }
    }
}

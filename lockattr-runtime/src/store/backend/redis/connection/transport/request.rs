//! Sends scripts and commands to one node, and waits for its replicas.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, RedisError, Value};

use super::batch;
use super::batch_queue::BatchOp;
use super::info::ServerInfo;
use super::link::Link;
use super::node::Node;
use crate::error::{Capability, StoreError};
use crate::lease::Lease;
use crate::store::backend::redis::error;
use crate::store::backend::redis::queries::Script;
use crate::time::Moment;

/// The longest time from sending a request until the replicas acknowledge it. The connection's other requests are
/// blocked meanwhile. The locker gives an attempt at least a second, and must get the error before that timeout.
const REPLICA_ACK_TIMEOUT: Duration = Duration::from_millis(800);

/// Sends a script, whose keys and arguments `fill` appends. `is_asking` sends `ASKING` first, for a key that is
/// migrating to this server. The inner error is the server's own.
pub(crate) async fn send(
    node: &Arc<Node>,
    script: &Script,
    is_asking: bool,
    fill: &(impl Fn(&mut Cmd, &Node) + Sync),
) -> Result<Result<ScriptReply, RedisError>, StoreError> {
    let link = node.link().await?;
    node.eviction.check_policy(script)?;
    let command = |name: &str, script: &str| {
        // Enough for a request about one key, so that the buffer does not grow.
        let mut command = Cmd::with_capacity(12, 256);
        command.arg(name).arg(script);
        fill(&mut command, node);
        command
    };
    let sent = (node.replicas() > 0).then(Moment::now);
    Ok(ScriptReply::new(link.run(script, is_asking, &command).await, node, link, sent))
}

/// Sends a request that `script` would handle in a batch, if the link is busy. `None` if it has to be sent alone.
pub(crate) async fn send_batched(
    node: &Arc<Node>,
    script: &Script,
    lease: &Lease,
    operation: BatchOp,
) -> Result<Option<ScriptReply>, StoreError> {
    node.check_not_forked()?;
    // In a cluster, the keys of a batch may lie on other nodes.
    let Some(link) = node.try_link()?.filter(|link| !node.is_cluster() && batch::should_batch(link)) else {
        return Ok(None);
    };
    node.eviction.check_policy(script)?;
    let sent = (node.replicas() > 0).then(Moment::now);
    let Some(response) = batch::send(node, &link, lease, operation).await? else { return Ok(None) };
    ScriptReply::new(response, node, link, sent)
        .map(Some)
        .map_err(|error| error::request_error(&error, Some(script)))
}

/// Sends one command.
pub(crate) async fn send_command(node: &Arc<Node>, command: &Cmd) -> Result<Value, StoreError> {
    let link = node.link().await?;
    link.send(command).await.map_err(|error| {
        node.on_error(&link, &error);
        error::request_error(&error, None)
    })
}

/// Fetches the server's `INFO`.
pub(crate) async fn info(node: &Arc<Node>) -> Result<ServerInfo, StoreError> {
    let link = node.link().await?;
    ServerInfo::fetch(&link).await.map_err(|error| {
        node.on_error(&link, &error);
        error::request_error(&error, None)
    })
}

pub(crate) struct ScriptReply {
    pub(crate) value: Value,
    /// If replicas must acknowledge it: where it came from, and when the request was sent.
    origin: Option<(Arc<Node>, Arc<Link>, Moment)>,
}

impl ScriptReply {
    /// `sent` is when the request was sent, or `None` if replicas need not acknowledge it.
    fn new(
        response: Result<Value, RedisError>,
        node: &Arc<Node>,
        link: Arc<Link>,
        sent: Option<Moment>,
    ) -> Result<Self, RedisError> {
        let value = response.inspect_err(|error| node.on_error(&link, error))?;
        Ok(Self { value, origin: sent.map(|sent| (Arc::clone(node), link, sent)) })
    }

    /// Waits until the configured number of replicas has acknowledged the write. Until then a lease of `ttl` must not
    /// be considered valid, because a failover could lose it, or may already have.
    pub(crate) async fn wait_for_replicas(&self, ttl: Duration) -> Result<(), StoreError> {
        let Some((node, link, sent)) = self.origin.clone() else { return Ok(()) };
        // The locker times out after a sixth of the TTL, and would not see a later error.
        let end = sent + REPLICA_ACK_TIMEOUT.min(ttl / 8);
        // On the keeper: other locks wait for this `WAIT`, and a caller that is not polled would block them.
        let keeper = Arc::clone(node.keeper().map_err(StoreError::unknown)?);
        keeper.spawn(wait_for_acks(node, link, end)).await.map_err(StoreError::unknown)?
    }
}

async fn wait_for_acks(node: Arc<Node>, link: Arc<Link>, end: Moment) -> Result<(), StoreError> {
    let wanted = node.replicas();
    let link = &*link;
    let send_wait = |command| async move { link.send(&command).await };
    match link.acks.wait_for_acks(send_wait, wanted, end).await {
        Ok(replicas) if replicas >= wanted => Ok(()),
        Ok(replicas) => {
            // If another server is the primary now, the next connection leads there.
            node.drop_link(link.id);
            Err(StoreError::unknown(format!(
                "{replicas} of the {wanted} replicas that `replicas` requires acknowledged the write, so a failover \
                 could lose it; restore the missing replicas"
            ))
            .with_failed_capability(Capability::Renew))
        }
        Err(error) => {
            node.on_error(link, &error);
            // The write before the `WAIT` has been applied, so the outcome is unknown.
            if error.code() == Some("NOPERM") {
                let why = "the Redis user lacks the `+wait` permission, which `replicas` requires";
                return Err(StoreError::unknown(why).lasting());
            }
            let error = error::request_error(&error, None);
            Err(StoreError::unknown(error.source().map_or_else(String::new, ToString::to_string)))
        }
    }
}

//! Sends scripts and commands to one node, and waits for its replicas.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, RedisError, Value};

use super::batch;
use super::batch_queue::Operation;
use super::info::ServerInfo;
use super::link::Link;
use super::node::Node;
use crate::error::{Duty, StoreError};
use crate::lease::Lease;
use crate::store::backend::redis::error;
use crate::store::backend::redis::queries::Script;
use crate::time::Moment;

/// The longest time from a request until replicas have its answer. The other requests of the connection are held up
/// meanwhile. The core gives an attempt a second at least, and would otherwise give up before it learns the reason.
const PATIENCE: Duration = Duration::from_millis(800);

/// Sends a script, whose keys and arguments `fill` appends. If `is_asking`, the server takes it for a key that is about
/// to move there. The inner error is the server's own.
pub(crate) async fn send(
    node: &Arc<Node>,
    script: &Script,
    is_asking: bool,
    fill: &(impl Fn(&mut Cmd, &Node) + Sync),
) -> Result<Result<Answer, RedisError>, StoreError> {
    let link = node.link().await?;
    node.eviction.check_policy(script)?;
    let command = |verb: &str, script: &str| {
        // Enough for a request about one key, so that the buffer does not grow.
        let mut command = Cmd::with_capacity(12, 256);
        command.arg(verb).arg(script);
        fill(&mut command, node);
        command
    };
    let sent = (node.replicas() > 0).then(Moment::now);
    Ok(Answer::of(link.run(script, is_asking, &command).await, node, link, sent))
}

/// Sends a request that `script` would handle in a batch, if the link is busy. `None` if it has to be sent alone.
pub(crate) async fn send_batched(
    node: &Arc<Node>,
    script: &Script,
    lease: &Lease,
    operation: Operation,
) -> Result<Option<Answer>, StoreError> {
    node.refuse_forks()?;
    // In a cluster, the keys of a batch may lie on other nodes.
    let Some(link) = node.found()?.filter(|link| !node.is_cluster() && batch::is_due(link)) else {
        return Ok(None);
    };
    node.eviction.check_policy(script)?;
    let sent = (node.replicas() > 0).then(Moment::now);
    let Some(response) = batch::ask(node, &link, lease, operation).await? else { return Ok(None) };
    Answer::of(response, node, link, sent).map(Some).map_err(|error| error::of_request(&error, Some(script)))
}

/// Sends one command.
pub(crate) async fn ask(node: &Arc<Node>, command: &Cmd) -> Result<Value, StoreError> {
    let link = node.link().await?;
    link.ask(command).await.map_err(|error| {
        node.look_at(&link, &error);
        error::of_request(&error, None)
    })
}

/// Asks the server about itself.
pub(crate) async fn info(node: &Arc<Node>) -> Result<ServerInfo, StoreError> {
    let link = node.link().await?;
    ServerInfo::of(&link).await.map_err(|error| {
        node.look_at(&link, &error);
        error::of_request(&error, None)
    })
}

/// What a script has answered.
pub(crate) struct Answer {
    pub(crate) value: Value,
    /// If replicas must have it: where it came from, and when it was asked for.
    from: Option<(Arc<Node>, Arc<Link>, Moment)>,
}

impl Answer {
    /// `sent` is when the request was sent, or `None` if replicas need not have its answer.
    fn of(
        response: Result<Value, RedisError>,
        node: &Arc<Node>,
        link: Arc<Link>,
        sent: Option<Moment>,
    ) -> Result<Self, RedisError> {
        let value = response.inspect_err(|error| node.look_at(&link, error))?;
        Ok(Self { value, from: sent.map(|sent| (Arc::clone(node), link, sent)) })
    }

    /// Waits until as many replicas have it as the options demand. Until then a lease of `ttl` must not be believed,
    /// because a fail-over could forget it, or has happened already.
    pub(crate) async fn copied(&self, ttl: Duration) -> Result<(), StoreError> {
        let Some((node, link, sent)) = self.from.clone() else { return Ok(()) };
        // The core gives up after a sixth of the ttl, and then nobody would read why.
        let end = sent + PATIENCE.min(ttl / 8);
        // On the keeper: the questions of other locks wait for this one, and a caller that is not polled would block them.
        let keeper = Arc::clone(node.keeper().map_err(StoreError::unknown)?);
        keeper.spawn(copied(node, link, end)).await.map_err(StoreError::unknown)?
    }
}

async fn copied(node: Arc<Node>, link: Arc<Link>, end: Moment) -> Result<(), StoreError> {
    let wanted = node.replicas();
    let link = &*link;
    let ask = |command| async move { link.ask(&command).await };
    match link.acks.count(ask, wanted, end).await {
        Ok(replicas) if replicas >= wanted => Ok(()),
        Ok(replicas) => {
            // If another server is the primary now, the next connection leads there.
            node.lose(link.number);
            Err(StoreError::unknown(format!(
                "{replicas} of the {wanted} replicas that `replicas` requires acknowledged the write, so a failover \
                 could lose it; restore the missing replicas"
            ))
            .failing_at(Duty::Renew))
        }
        Err(error) => {
            node.look_at(link, &error);
            // What was asked before has been done.
            if error.code() == Some("NOPERM") {
                let why = "the Redis user lacks the `+wait` permission, which `replicas` requires";
                return Err(StoreError::unknown(why).lasting());
            }
            let error = error::of_request(&error, None);
            Err(StoreError::unknown(error.source().map_or_else(String::new, ToString::to_string)))
        }
    }
}

//! Compares one server with the marker that it stores, to notice a restart or a failover. `check_server.lua` has the format.

use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, RedisError};
use tokio::time::timeout;

use super::checks::{Check, MAX_PREFIXES};
use super::link::{Companions, NodeConnection};
use super::node::Node;
use crate::error::StoreError;
use crate::messages::OPERATOR_LOG_TARGET;
use crate::rt::caller::{cancelled_error, run_until_abandoned};
use crate::rt::sync::Mutex;
use crate::store::backend::redis::error;
use crate::store::backend::redis::queries::CHECK_SERVER;
use crate::store::contract::Occasion;
use crate::time::Moment;

/// The marker's key, after the locker's prefix. No lock's key has a control character.
pub(crate) const NAME: &str = "\u{1f}server";
pub(crate) const DENIED: &str = "the user may not write the marker, a hash under the key prefix";
const GRACE_AFTER_RESTART: Duration = Duration::from_secs(4);
const GRACE_AFTER_SENTINEL_FAILOVER: Duration = Duration::from_secs(5);
/// Leaves time for cached DNS answers to expire.
const GRACE_AFTER_PROMOTION: Duration = Duration::from_secs(10);
const SENTINEL_TIMEOUT: Duration = Duration::from_millis(500);

/// What the checks of all of a store's servers have found.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// When a server was last found changed. `None` until a check has worked, so that there is nothing to poll.
    pub(crate) changed_at: Option<Moment>,
    /// The prefix whose check or probe was last denied, unless it has been allowed since.
    pub(crate) denied_prefix: Option<Box<str>>,
    has_warned: bool,
}

/// Says that the marker under `prefix` is denied, and which permission is missing.
pub(crate) fn describe_denial(prefix: &str) -> String {
    // An ACL file has no quotes or escapes, but `?` matches any byte.
    let pattern = prefix.replace(['*', '[', ']', '\\', ' ', '"', '\''], "?");
    format!(
        "there is no grace period, so a lock that the server loses can get a second holder: {DENIED}; add \
         `~{pattern}?server*` to its ACL, which must also allow `HMGET` and `HSET` in scripts, and restart \
         the process"
    )
}

/// Whether the ACL denies `key` to scripts. Redis checks that before it runs or redirects one.
pub(crate) async fn is_denied(node: &Arc<Node>, key: &str) -> Result<bool, StoreError> {
    let connection = node.get_or_connect().await?;
    match connection
        .send(redis::cmd("EVAL").arg("return #redis.call('HMGET', KEYS[1], 'run')").arg(1).arg(key))
        .await
    {
        Ok(_) => {
            // An ACL changes without a new connection, and the audit must not claim what a cached denial turns off.
            connection.checks.last.lock().retain(|_, check| check.sent != Moment::NEVER);
            Ok(false)
        }
        Err(error) if error.code().is_some() => Ok(error::is_denied(&error)),
        Err(error) => {
            node.handle_request_error(&connection, &error);
            Err(error::to_store_error(&error, None))
        }
    }
}

/// What is left of the grace period, unless `connection` needs a check.
pub(crate) fn known_grace(
    node: &Node,
    connection: &NodeConnection,
    prefix: &str,
    occasion: Occasion,
) -> Option<Duration> {
    let (check, now) = (*connection.checks.last.lock().get(prefix)?, Moment::now());
    // After a planned failover, Sentinel leaves the former primary writable and its connections open.
    let can_age = occasion == Occasion::Holding || node.dialer.discovery.is_sentinel();
    (!can_age || now.since(check.sent) < occasion.max_check_age()).then(|| now.until(check.grace_end))
}

/// Whether `connection` has had a check, however long ago, whose grace period has ended.
pub(crate) fn is_grace_over(connection: &NodeConnection, prefix: &str) -> bool {
    connection.checks.last.lock().get(prefix).is_some_and(|check| check.grace_end <= Moment::now())
}

pub(crate) fn time_since_change(connection: &NodeConnection, prefix: &str) -> Option<Duration> {
    let check = *connection.checks.last.lock().get(prefix)?;
    Some(check.age? + Moment::now().since(check.sent))
}

/// Checks the server with the marker `key`. Returns the rest of its grace period, or `None` if the node has moved on to
/// another server. The inner `Result` has the driver's unconverted error.
pub(crate) async fn check(
    node: &Arc<Node>,
    (prefix, key): (&str, String),
    occasion: Occasion,
    findings: &Arc<Mutex<Findings>>,
) -> Result<Result<Option<Duration>, RedisError>, StoreError> {
    let (began, connection) = (Moment::now(), node.get_or_connect().await?);
    let keeper = Arc::clone(node.get_or_start_keeper().map_err(StoreError::refused)?);
    let (node, prefix, findings) = (Arc::clone(node), Box::<str>::from(prefix), Arc::clone(findings));
    // This runs on the keeper. Other calls wait for it, and would be blocked if its caller were no longer polled.
    let work = keeper.spawn(async move {
        let turn = connection.checks.turn(&prefix);
        let _turn = turn.lock().await;
        // On a slow connection, a check is too old once it has ended, and each call in the queue would send its own.
        let shared = connection.checks.last.lock().get(&prefix).copied().filter(|check| check.sent >= began);
        let shared = shared.map(|check| Moment::now().until(check.grace_end));
        if let Some(left) = shared.or_else(|| known_grace(&node, &connection, &prefix, occasion)) {
            return Ok(Some(left));
        }
        let Some(found) = read(&node, &connection, &key).await? else {
            node.discard_connection_and_resubscribe(connection.id);
            connection.close();
            return Ok(None);
        };
        Ok(Some(record(&connection, prefix, found, &mut findings.lock())))
    });
    run_until_abandoned(Box::pin(work)).await.ok_or_else(cancelled_error)?.map_err(StoreError::refused)
}

/// Returns the check, or why none can work. `None` if the Sentinels have replaced the server.
async fn read(
    node: &Arc<Node>,
    connection: &NodeConnection,
    key: &str,
) -> Result<Option<Result<Check, &'static str>>, RedisError> {
    if let Some(reason) = connection.checks.off_reason {
        return Ok(Some(Err(reason)));
    }
    let (sent, discovery) = (Moment::now(), &node.dialer.discovery);
    let port = local_port(node, connection).unwrap_or_default();
    let command = |name: &str, script: &str| redis::cmd(name).arg(script).arg(1).arg(key).arg(port).clone();
    let response = match connection.run_script(&CHECK_SERVER, &mut Companions::default(), &command).await {
        Ok(response) => response,
        // The marker's slot is migrating, which must not block the node's other keys.
        Err(error) if error.code() == Some("ASK") => {
            return Ok(Some(Ok(Check { sent, since: 0, age: None, grace_end: sent })));
        }
        Err(error) if error.code() == Some("MOVED") && !discovery.is_cluster_primary() => {
            return Ok(Some(Err("the marker's key belongs to another node of the cluster")));
        }
        Err(error) if error::is_denied(&error) || error::is_unsupported_command(&error) => {
            return Ok(Some(Err(DENIED)));
        }
        Err(error) => {
            node.handle_request_error(connection, &error);
            return Err(error);
        }
    };
    let (since, age, why, has_replica, shows_promotions): (u64, i64, u8, bool, bool) =
        redis::from_redis_value(response)?;
    let received = Moment::now();

    // A promoted replica has left its former primary.
    if !has_replica && discovery.is_sentinel() && is_replaced(node, connection, sent).await {
        return Ok(None);
    }

    let length = match why {
        1 => Some(GRACE_AFTER_RESTART),
        // `replicas` covers a promotion, but not a restart that was taken for one.
        2 if node.required_replica_acks() > 0 => (!shows_promotions).then_some(GRACE_AFTER_RESTART),
        2 if discovery.is_sentinel() => Some(GRACE_AFTER_SENTINEL_FAILOVER),
        2 => Some(GRACE_AFTER_PROMOTION),
        _ => None,
    };
    // The age is negative if the clock went back, and the grace period must not grow by that step.
    let age = u64::try_from(age).ok().map(Duration::from_micros);
    let left = length
        .zip(age)
        .map_or(Duration::ZERO, |(length, age)| node.grace.unwrap_or(length).saturating_sub(age));
    Ok(Some(Ok(Check { sent, since, age, grace_end: received + left })))
}

/// Whether the Sentinels name another primary, by a query from no earlier than `since`. Each query opens a connection, so
/// the checks of all prefixes share them.
async fn is_replaced(node: &Node, connection: &NodeConnection, since: Moment) -> bool {
    let mut last = connection.checks.sentinel_query.lock().await;
    if let Some((_, is_replaced)) = last.filter(|(sent, _)| *sent >= since) {
        return is_replaced;
    }
    let sent = Moment::now();
    let query = node.dialer.discovery.is_failing_server_replaced(&connection.address);
    let is_replaced = timeout(SENTINEL_TIMEOUT, query).await == Ok(true);
    *last = Some((sent, is_replaced));
    is_replaced
}

/// The script's argument, if the server is on this host.
fn local_port<'a>(node: &Node, connection: &'a NodeConnection) -> Option<&'a str> {
    if matches!(node.dialer.settings.addr(), ConnectionAddr::Unix(_)) {
        return Some("0");
    }
    let (host, port) = connection.address.rsplit_once(':')?;
    matches!(host, "127.0.0.1" | "localhost" | "::1" | "[::1]").then_some(port)
}

fn record(
    connection: &NodeConnection,
    prefix: Box<str>,
    found: Result<Check, &'static str>,
    findings: &mut Findings,
) -> Duration {
    let (mut last, now) = (connection.checks.last.lock(), Moment::now());
    let is_first = || last.values().all(|before| before.sent == Moment::NEVER);
    if let Ok(check) = found
        && last.get(&prefix).map_or_else(is_first, |before| before.since != check.since)
    {
        // No lock is older than the store's first check.
        findings.changed_at = Some(findings.changed_at.map_or(Moment::default(), |_| now));
        *connection.checks.changed_at.lock() = now;
    }
    if found.err() == Some(DENIED) {
        if !std::mem::replace(&mut findings.has_warned, true) {
            warn!(target: OPERATOR_LOG_TARGET, store = "redis", "{}", describe_denial(&prefix));
        }
        findings.denied_prefix = Some(prefix.clone());
    } else {
        findings.denied_prefix.take_if(|denied| *denied == prefix);
    }

    let check = found.unwrap_or(Check { sent: Moment::NEVER, since: 0, age: None, grace_end: now });
    if last.len() >= MAX_PREFIXES {
        last.clear();
    }
    last.insert(prefix, check);
    now.until(check.grace_end)
}

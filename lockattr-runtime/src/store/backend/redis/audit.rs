//! What the server's settings guarantee.

use std::sync::Arc;

use super::connection::Connection;
use super::connection::topology::endpoint::Topology;
use super::connection::topology::sentinel::Sentinels;
use super::connection::transport::info::ServerInfo;
use super::connection::transport::node::Node;
use super::connection::transport::request;
use crate::error::StoreError;
use crate::store::contract::{Audit, Finding, Level};
use crate::store::support::tls;

/// What an audit needs besides the server's `INFO`.
#[derive(Clone, Copy, Debug, Default)]
struct Setting {
    /// The server is Amazon `MemoryDB`, whose transaction log does not show in `INFO`.
    is_memorydb: bool,
    /// The store uses the whole cluster that the server belongs to, so no key is rejected.
    is_node: bool,
    /// How many replicas its Sentinels know (including unreachable ones), or its cluster knows (excluding them).
    known: u32,
    /// How many replicas must acknowledge a grant.
    demanded: u32,
}

/// Audits the server, or all primaries of a cluster. The weakest determines the level.
pub(super) async fn audit(connection: &Connection) -> Result<Audit, StoreError> {
    let mut all = Audit::new(Level::P2, Vec::new());
    for (node, replicas) in connection.primaries().await? {
        let server = request::info(&node).await?;
        node.eviction.update_policy(&server);
        let known = match connection.endpoint.sentinels() {
            Some(sentinels) => watched(&node, Arc::clone(sentinels)).await?,
            None => Ok(replicas),
        };
        let known = known.unwrap_or_else(|why| {
            let text = format!(
                "`SENTINEL REPLICAS` failed, so it is unknown whether a failover may lose locks: {why}"
            );
            all.level = Level::None;
            all.findings.push(Finding::new(Level::None, text));
            0
        });
        let is_memorydb = connection.endpoint.is_memorydb();
        let is_node = matches!(connection.endpoint.topology, Topology::Cluster(_));
        let audit = of_server(&server, Setting { is_memorydb, is_node, known, demanded: node.replicas() });
        all.level = all.level.min(audit.level);
        for finding in audit.findings {
            if !all.findings.contains(&finding) {
                all.findings.push(finding);
            }
        }
    }
    if connection.endpoint.is_unverified() {
        all.findings.push(tls::unverified_finding(Level::P2));
    }
    Ok(all)
}

/// How many replicas the Sentinels know, or why the query failed.
async fn watched(node: &Node, sentinels: Arc<Sentinels>) -> Result<Result<u32, String>, StoreError> {
    // The keeper has timers, which the caller's executor may lack.
    let known = node.keeper().map_err(StoreError::refused)?.spawn(async move { sentinels.replicas().await });
    known.await.map_err(StoreError::refused)
}

fn of_server(server: &ServerInfo, context: Setting) -> Audit {
    let is_memorydb = context.is_memorydb;
    let mut findings = Vec::new();
    let mut add_finding = |level, text: String| findings.push(Finding::new(level, text));
    if server.is_from_hello() {
        let text = "`INFO` is forbidden or disabled, so it is unknown whether the server keeps held locks; enable it, \
             and grant the user `+info`";
        return Audit::new(Level::None, vec![Finding::new(Level::None, text)]);
    }
    for (field, question) in unanswered(server, is_memorydb) {
        let text = format!(
            "`INFO` has no valid `{field}`, so it is unknown whether {question}; check the server's settings"
        );
        add_finding(Level::None, text);
    }
    if let Some(why) = server.eviction() {
        add_finding(Level::None, why);
    }
    if is_memorydb {
        add_finding(
            Level::P2,
            "Amazon MemoryDB commits each write in several availability zones, so a failover loses no locks"
                .to_owned(),
        );
    } else if server.field("aof_enabled") == "0" {
        add_finding(
            Level::None,
            "the append-only file is off, so a restart loses held locks; set `appendonly yes`".to_owned(),
        );
    } else if server.field("aof_last_write_status") == "err" {
        add_finding(
            Level::None,
            "the server cannot write its append-only file, so a restart loses held locks; check its disk"
                .to_owned(),
        );
    } else {
        add_finding(
            Level::P2,
            "with `appendfsync everysec`, the default, a crash of the server or a power failure may undo the \
             grants and releases of the last seconds; set `appendfsync always`"
                .to_owned(),
        );
    }
    if server.is_cluster() && !context.is_node {
        let text = "the server is a Redis Cluster node and rejects other nodes' keys; use `redis+cluster:`";
        add_finding(if is_memorydb { Level::P2 } else { Level::None }, text.to_owned());
    } else if !is_memorydb && let Some((level, text)) = replication(server, context) {
        add_finding(level, text);
    }
    if context.is_node && context.demanded > 0 && !is_memorydb {
        let text = "`replicas` does not cover a failover during resharding: Redis does not replicate a slot's migration \
             state, so a promoted replica may grant a key that has moved and is still held; reshard while no locks are \
             held, and finish an interrupted resharding with `redis-cli --cluster fix`";
        add_finding(Level::P2, text.to_owned());
    }
    add_finding(
        Level::P2,
        "leases expire by the server's wall clock, so setting it forward ends them early".to_owned(),
    );
    let level = findings.iter().map(|finding| finding.level).min().unwrap_or(Level::P2);
    Audit::new(level, findings)
}

/// The fields that are missing or have an unknown value, each with the question that it leaves open.
fn unanswered(server: &ServerInfo, is_memorydb: bool) -> Vec<(&'static str, &'static str)> {
    const RESTART: &str = "held locks survive a restart";
    let mut open = Vec::new();
    let mut check = |field, is_valid: fn(&str) -> bool, question| {
        if !is_valid(server.field(field)) {
            open.push((field, question));
        }
    };
    check("maxmemory_policy", |policy| !policy.is_empty(), "the server evicts held locks");
    if !is_memorydb {
        check("aof_enabled", |flag| matches!(flag, "0" | "1"), RESTART);
        if server.field("aof_enabled") == "1" {
            check("aof_last_write_status", |status| matches!(status, "ok" | "err"), RESTART);
        }
        check("connected_slaves", |count| count.parse::<u32>().is_ok(), "a failover may lose locks");
    }
    open
}

/// The finding about failover; `None` without replicas.
///
/// `WAIT` counts replicas without naming them, so the promoted one is only certain to have a grant if all of them do.
fn replication(
    server: &ServerInfo,
    Setting { known, demanded: required_replicas, is_node, .. }: Setting,
) -> Option<(Level, String)> {
    let connected = server.field("connected_slaves").parse().unwrap_or_default();
    let replicas = known.max(connected);
    if replicas > required_replicas {
        let has = if replicas == 1 { "a replica".to_owned() } else { format!("{replicas} replicas") };
        let late = if required_replicas == 0 {
            let learn = if replicas == 1 { "learns" } else { "learn" };
            format!("{learn} of a lock only after it was granted")
        } else {
            format!("may lack a lock that {required_replicas} others have acknowledged")
        };
        // Sentinels remember decommissioned replicas, which would never acknowledge a grant.
        let gone = if known > connected { "; `SENTINEL RESET` removes decommissioned replicas" } else { "" };
        let text = format!(
            "the server has {has}, which {late}, so a failover may lose held locks; set `replicas={replicas}`, \
             or use a server without failover{gone}"
        );
        return Some((Level::None, text));
    }
    (required_replicas > 0).then(|| {
        let now = if connected < required_replicas {
            format!(" (currently {connected})")
        } else {
            String::new()
        };
        let except = if is_node { " except during resharding" } else { "" };
        let text = format!(
            "with `replicas={required_replicas}`, a failover loses no locks{except}, but acquisitions fail while fewer \
             replicas are connected{now}; set `lock_delay` above the clock skew between the servers"
        );
        (Level::P2, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_durable_server_reaches_all() {
        let server = ServerInfo::durable(&[]);
        assert_eq!(server.refusal(), None);
        assert_eq!(of_server(&server, Setting::default()).level, Level::P2);
    }

    #[test]
    fn what_may_forget_reaches_nothing_and_is_named() {
        for (changes, word) in [
            (&[("aof_enabled", "0")][..], "append-only"),
            (&[("aof_last_write_status", "err")], "append-only"),
            (&[("connected_slaves", "2")], "2 replicas"),
            (&[("cluster_enabled", "1")], "Cluster"),
            (&[("maxmemory_policy", "eviction")], "`eviction`"),
            (&[("maxmemory_policy", "")], "`maxmemory_policy`"),
            (&[("aof_enabled", "no")], "`aof_enabled`"),
            (&[("aof_last_write_status", "")], "`aof_last_write_status`"),
            (&[("connected_slaves", "")], "`connected_slaves`"),
            (&[("maxmemory", "1048576"), ("maxmemory_policy", "allkeys-lfu")], "allkeys-lfu"),
        ] {
            let audit = of_server(&ServerInfo::durable(changes), Setting::default());
            assert_eq!(audit.level, Level::None, "{word}");
            assert!(
                audit.findings.iter().any(|f| f.level == Level::None && f.text.contains(word)),
                "{audit:?}"
            );
        }
    }

    #[test]
    fn a_fail_over_is_safe_only_if_all_replicas_have_each_lock() {
        for (connected, known, required_replicas, level, word) in [
            ("1", 0, 0, Level::None, "set `replicas=1`"),
            ("2", 2, 1, Level::None, "set `replicas=2`"),
            ("1", 2, 1, Level::None, "set `replicas=2`"),
            ("2", 2, 2, Level::P2, "`lock_delay`"),
            ("0", 0, 1, Level::P2, "acquisitions fail"),
        ] {
            let server = ServerInfo::durable(&[("connected_slaves", connected)]);
            let audit =
                of_server(&server, Setting { known, demanded: required_replicas, ..Setting::default() });
            assert_eq!(audit.level, level, "{connected} {known} {required_replicas}");
            assert!(audit.findings.iter().any(|finding| finding.text.contains(word)), "{audit:?}");
        }
    }

    #[test]
    fn replicas_are_not_promised_to_cover_resharding() {
        let server = ServerInfo::durable(&[("cluster_enabled", "1"), ("connected_slaves", "1")]);
        let audit = of_server(&server, Setting { is_node: true, demanded: 1, ..Setting::default() });
        assert!(
            audit.findings.iter().any(|finding| finding.text.contains("failover during resharding")),
            "{audit:?}"
        );
    }

    #[test]
    fn the_log_of_memorydb_counts() {
        let server =
            ServerInfo::durable(&[("aof_enabled", "0"), ("connected_slaves", "1"), ("cluster_enabled", "1")]);
        assert_eq!(of_server(&server, Setting::default()).level, Level::None);
        assert_eq!(of_server(&server, Setting { is_memorydb: true, ..Setting::default() }).level, Level::P2);
    }

    #[test]
    fn a_node_of_a_cluster_refuses_keys_unless_all_nodes_are_used() {
        let server = ServerInfo::durable(&[("cluster_enabled", "1")]);
        let level = |is_node| of_server(&server, Setting { is_node, ..Setting::default() }).level;
        assert_eq!((level(false), level(true)), (Level::None, Level::P2));
    }
}

//! The nodes of a Redis Cluster: finds the one that has a key, and follows keys that move.
//!
//! Invariant: a script is sent to another node only if it certainly had no effect on the previous one.
//!
//! The driver's `cluster-async` is not used: it resends after a broken connection and returns only the last result, which
//! hides that a request may have been applied. Its `retries(0)` also disables `MOVED` and `ASK`, and `WAIT` must use the
//! connection that wrote.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::{ConnectionAddr, ErrorKind, RedisError, ServerErrorKind};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::address::{tls_hostnames, with_host_and_port};
use super::endpoint::Endpoint;
use super::slots::{self, Address, PrimaryInfo, SlotMap, hash_slot};
use crate::error::StoreError;
use crate::rt::caller::{cancelled_error, fail_if_abandoned, run_until_abandoned};
use crate::rt::future::BoxFuture;
use crate::rt::sync::Mutex;
use crate::store::backend::redis::connection::transport::config::Config;
use crate::store::backend::redis::connection::transport::connect_error::ConnectError;
use crate::store::backend::redis::connection::transport::dial::CONNECT_TIMEOUT;
use crate::store::backend::redis::connection::transport::discovery::{ConnectResult, ServerDiscovery};
use crate::store::backend::redis::connection::transport::node::Node;
use crate::store::backend::redis::connection::transport::request::{self, ScriptReply};
use crate::store::backend::redis::connection::transport::staggered::StaggeredAttempts;
use crate::store::backend::redis::queries::Script;

/// How many times one script may be sent while following redirects. Usually the first redirect leads to the right node.
const MAX_REDIRECT_HOPS: usize = 8;
/// How long a node may take to return the slot map before the next one is queried too.
const SLOT_MAP_STAGGER_DELAY: Duration = Duration::from_millis(500);

/// A hash slot, and the `host:port` of the node that has just failed to serve it.
type SlotAndFailedNode = (u16, String);

pub(crate) struct Cluster {
    /// A connection to an arbitrary node of the cluster, used only to read the slot map and to receive notifications.
    pub(crate) seed: Arc<Node>,
    endpoint: Endpoint,
    seed_tls_names: Vec<String>,
    config: Config,
    state: Mutex<ClusterState>,
    /// Held while the slot map is refreshed. Concurrent callers wait for that result.
    refresh_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct ClusterState {
    slots: SlotMap,
    /// How many times the slot map has been refreshed.
    generation: u64,
    nodes: HashMap<Address, Arc<Node>>,
}

impl Cluster {
    pub(crate) fn new(endpoint: &Endpoint, seeds: &[ConnectionAddr], config: Config) -> Arc<Self> {
        Arc::new_cyclic(|cluster| Self {
            seed: endpoint.new_node(
                Arc::new(AnyClusterNodeDiscovery { addresses: seeds.to_vec(), cluster: cluster.clone() }),
                &config,
            ),
            endpoint: endpoint.clone(),
            seed_tls_names: tls_hostnames(seeds),
            config,
            state: Mutex::default(),
            refresh_lock: tokio::sync::Mutex::default(),
        })
    }

    /// The addresses of all primaries in the cached slot map.
    fn primary_addresses(&self) -> Vec<Address> {
        self.state.lock().slots.primaries.iter().map(|primary| primary.address.clone()).collect()
    }

    /// The hostnames that the certificate of the node at `address` may be issued for: the one that the node announces,
    /// and those in the URL.
    fn fallback_tls_hostnames(&self, address: &ConnectionAddr) -> Vec<String> {
        let (state, address) = (self.state.lock(), address.to_string());
        let node = state.slots.primaries.iter().find(|primary| format_address(&primary.address) == address);
        node.and_then(|node| node.hostname.as_ref())
            .into_iter()
            .chain(&self.seed_tls_names)
            .cloned()
            .collect()
    }

    fn replace_slot_map(&self, slots: SlotMap) {
        let mut state = self.state.lock();
        state.nodes.retain(|address, _| slots.primaries.iter().any(|one| one.address == *address));
        state.slots = slots;
        state.generation += 1;
    }

    /// Runs a script on the node that has `key`, following `MOVED` and `ASK` redirects. The inner `Result` has the
    /// driver's unconverted error.
    pub(crate) async fn run_script_following_redirects(
        self: &Arc<Self>,
        key: &str,
        script: &Script,
        fill: request::Fill<'_>,
    ) -> Result<Result<ScriptReply, RedisError>, StoreError> {
        let slot = hash_slot(key);
        let (mut node, mut is_asking) = (self.node_for_slot(slot).await?, false);

        for _ in 0..MAX_REDIRECT_HOPS {
            let error = match request::send_script(&node, script, is_asking, fill).await {
                Ok(Err(error)) if error.kind() != ErrorKind::Server(ServerErrorKind::ClusterDown) => error,
                Ok(Ok(response)) => return Ok(Ok(response)),
                failed => {
                    // The node is unreachable or has left the cluster, and another may have replaced it by now.
                    self.refresh_slot_map(Some((slot, node.dialer.settings.addr().to_string()))).await?;
                    let next = self.node_for_slot(slot).await?;
                    if Arc::ptr_eq(&next, &node) {
                        return failed;
                    }
                    (node, is_asking) = (next, false);
                    continue;
                }
            };

            let Some(next) = error
                .redirect_node()
                .and_then(|(to, _)| slots::parse_redirect_address(to, &node.connected_or_configured_host()))
            else {
                return Ok(Err(error));
            };

            // `ASK` means that the slot is still migrating to that node.
            is_asking = error.kind() == ErrorKind::Server(ServerErrorKind::Ask);
            if !is_asking {
                self.state.lock().slots.set_primary_for_slot(slot, next.clone());
            }
            node = self.get_or_create_node(next);
        }

        Err(StoreError::refused(
            "too many redirects: the Redis Cluster nodes disagree on which one serves the key",
        ))
    }

    /// The connections to all primaries, each with its number of replicas.
    pub(crate) async fn fetch_primaries_with_replica_counts(
        self: &Arc<Self>,
    ) -> Result<Vec<(Arc<Node>, u32)>, StoreError> {
        self.refresh_slot_map(None).await?;
        let primaries = self.state.lock().slots.primaries.clone();
        let open = |PrimaryInfo { address, replica_count: replicas, .. }| {
            (self.get_or_create_node(address), replicas)
        };
        Ok(primaries.into_iter().map(open).collect())
    }

    /// The node that has `slot`, according to the cached slot map.
    pub(crate) fn known_node_for_slot(self: &Arc<Self>, slot: u16) -> Option<Arc<Node>> {
        let owner = self.state.lock().slots.primary_for_slot(slot).cloned();
        owner.map(|owner| self.get_or_create_node(owner))
    }

    /// The first of `name0`, `name1` and so on that is on the same node as `slot`. All clients choose the same.
    pub(crate) fn numbered_key_beside(&self, name: &str, slot: u16) -> Option<String> {
        let ClusterState { slots, .. } = &*self.state.lock();
        let is_beside = |key: &String| slots.primary_for_slot(hash_slot(key)) == slots.primary_for_slot(slot);
        // Enough for a node with a single slot.
        (0..200_000).map(|number| format!("{name}{number}")).find(is_beside)
    }

    pub(crate) async fn node_for_slot(self: &Arc<Self>, slot: u16) -> Result<Arc<Node>, StoreError> {
        self.seed.check_not_forked()?;
        for is_last in [false, true] {
            match self.known_node_for_slot(slot) {
                Some(node) => return Ok(node),
                None if is_last => break,
                None => self.refresh_slot_map(None).await?,
            }
        }
        Err(StoreError::refused("no Redis Cluster node currently serves the key's slot"))
    }

    fn get_or_create_node(self: &Arc<Self>, address: Address) -> Arc<Node> {
        match self.state.lock().nodes.entry(address) {
            Entry::Occupied(entry) => Arc::clone(entry.get()),
            Entry::Vacant(new) => {
                let member = Arc::new(ClusterPrimaryDiscovery(Arc::downgrade(self)));
                let node = self.endpoint.with_address(new.key()).new_node(member, &self.config);
                Arc::clone(new.insert(node))
            }
        }
    }

    /// Refreshes the slot map, and returns whether that succeeded and the map has no primary at `address`.
    async fn refresh_and_check_primary_gone(self: &Arc<Self>, address: &str) -> bool {
        self.refresh_slot_map(None).await.is_ok()
            && !self.primary_addresses().iter().any(|primary| format_address(primary) == address)
    }

    /// Refreshes the slot map. Concurrent callers share one refresh.
    pub(crate) async fn refresh_slot_map(
        self: &Arc<Self>,
        failed: Option<SlotAndFailedNode>,
    ) -> Result<(), StoreError> {
        self.seed.check_not_forked()?;
        fail_if_abandoned()?;
        let before = self.state.lock().generation;
        let (caller, response) = oneshot::channel();
        // The refresh runs on the keeper. Other callers wait for it, and would be blocked if it ran in a caller's
        // future that is no longer polled.
        let keeper = self.seed.get_or_start_keeper().map_err(StoreError::refused)?;
        keeper.spawn_detached(Arc::clone(self).refresh_unless_newer_generation(before, failed, caller));
        let response = run_until_abandoned(response).await.ok_or_else(cancelled_error)?;
        response.unwrap_or_else(|error| Err(StoreError::refused(error)))
    }

    /// Fetches the slot map from `node`; `None` if that node has left the cluster. If `node` is the seed connection, it
    /// first reconnects, usually to another node, and tries once more.
    async fn fetch_slot_map_from(&self, node: &Arc<Node>) -> Result<Option<SlotMap>, StoreError> {
        let mut response = request::send_command(node, &slots::cluster_slots_command()).await?;
        if Arc::ptr_eq(node, &self.seed) && SlotMap::parse(&response, "").is_none() {
            self.seed.discard_connection_and_resubscribe(self.seed.get_or_connect().await?.id);
            response = request::send_command(node, &slots::cluster_slots_command()).await?;
        }
        Ok(SlotMap::parse(&response, &node.connected_or_configured_host()))
    }

    /// Refreshes the slot map for a caller that has seen generation `before`, unless it has been refreshed since.
    async fn refresh_unless_newer_generation(
        self: Arc<Self>,
        before: u64,
        failed: Option<SlotAndFailedNode>,
        caller: oneshot::Sender<Result<(), StoreError>>,
    ) {
        let _reading = self.refresh_lock.lock().await;
        if caller.is_closed() {
            return;
        }
        let is_known = self.state.lock().generation > before;
        let response = if is_known { Ok(()) } else { self.fetch_and_replace_slot_map(failed).await };
        let _ = caller.send(response);
    }

    /// Queries one node after another for the slot map, and stores the result. If `failed` is set, prefers a map that
    /// assigns the failed slot to a different node, because a node that is cut off from its cluster still reports the
    /// old primary. If no node has such a map, uses the first one received.
    async fn fetch_and_replace_slot_map(
        self: &Arc<Self>,
        failed: Option<SlotAndFailedNode>,
    ) -> Result<(), StoreError> {
        let has_failed =
            |address: &Address| failed.as_ref().is_some_and(|(_, node)| format_address(address) == *node);
        let is_fresh = |slots: &SlotMap| match &failed {
            Some((slot, _)) => slots.primary_for_slot(*slot).is_some_and(|owner| !has_failed(owner)),
            None => true,
        };

        let others = self.primary_addresses().into_iter().filter(|address| !has_failed(address));
        let others = others.map(|address| self.get_or_create_node(address));
        let (mut first, mut failure) = (None, None);
        let mut attempts = StaggeredAttempts::new(SLOT_MAP_STAGGER_DELAY);
        for node in [Arc::clone(&self.seed)].into_iter().chain(others) {
            attempts.push(async move {
                timeout(CONNECT_TIMEOUT + SLOT_MAP_STAGGER_DELAY, self.fetch_slot_map_from(&node)).await
            });
        }

        while let Some(response) = attempts.race_next(first.is_none()).await {
            match response {
                Ok(Ok(Some(slots))) if is_fresh(&slots) => {
                    if first.is_some()
                        && let Ok(Some(connection)) = self.seed.get_or_start_connecting()
                    {
                        // An earlier response had a stale map, so the seed connection may lead to a node that is cut
                        // off from the cluster. Reconnecting usually picks another node.
                        self.seed.discard_connection_and_resubscribe(connection.id);
                    }
                    self.replace_slot_map(slots);
                    return Ok(());
                }
                Ok(Ok(Some(slots))) => first = first.or(Some(slots)),
                Ok(Err(error)) => failure = failure.or(Some(error)),
                _ => {}
            }
        }

        let no_response = || StoreError::refused("no Redis Cluster node responded");
        self.replace_slot_map(first.ok_or_else(|| failure.unwrap_or_else(no_response))?);
        Ok(())
    }
}

/// Finds any node of the cluster, among the configured ones and the known primaries.
struct AnyClusterNodeDiscovery {
    addresses: Vec<ConnectionAddr>,
    cluster: Weak<Cluster>,
}

impl ServerDiscovery for AnyClusterNodeDiscovery {
    fn candidate_addresses<'a>(
        &'a self,
        configured: &'a ConnectionAddr,
    ) -> BoxFuture<'a, Result<Vec<ConnectionAddr>, ConnectError>> {
        let mut addresses = self.addresses.clone();
        for (host, port) in self.cluster.upgrade().map_or_default(|cluster| cluster.primary_addresses()) {
            let node = with_host_and_port(configured, host.to_string(), port);
            if !addresses.contains(&node) {
                addresses.push(node);
            }
        }
        Box::pin(ready(Ok(addresses)))
    }

    fn fallback_tls_hostnames(&self, address: &ConnectionAddr) -> Vec<String> {
        self.cluster.upgrade().map_or_default(|cluster| cluster.fallback_tls_hostnames(address))
    }

    fn validate_new_connection<'a>(
        &'a self,
        _: &'a ConnectionAddr,
        opened: ConnectResult,
    ) -> BoxFuture<'a, ConnectResult> {
        Box::pin(async move {
            let (connection, server) = opened?;
            if connection
                .send(&slots::cluster_slots_command())
                .await
                .is_ok_and(|response| SlotMap::parse(&response, "").is_none())
            {
                let why = "the node is not part of a Redis Cluster with assigned slots; list nodes that are";
                return Err(ConnectError::transient(why));
            }
            Ok((connection, server))
        })
    }

    fn accepts_any_cluster_node(&self) -> bool {
        true
    }
}

/// The discovery for the connection to one primary of a cluster. It always uses the same address, and reports a
/// failover once the cluster has no primary there.
struct ClusterPrimaryDiscovery(Weak<Cluster>);

impl ServerDiscovery for ClusterPrimaryDiscovery {
    fn is_cluster_primary(&self) -> bool {
        true
    }

    fn fallback_tls_hostnames(&self, address: &ConnectionAddr) -> Vec<String> {
        self.0.upgrade().map_or_default(|cluster| cluster.fallback_tls_hostnames(address))
    }

    fn is_failing_server_replaced<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(cluster) = self.0.upgrade() else { return false };
            cluster.refresh_and_check_primary_gone(address).await
        })
    }
}

/// Formats an address as `host:port`, so that it can be compared with `NodeConnection::address`.
fn format_address((host, port): &Address) -> String {
    format!("{host}:{port}")
}

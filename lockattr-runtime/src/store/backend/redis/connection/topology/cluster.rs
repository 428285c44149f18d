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

use redis::{Cmd, ConnectionAddr, ErrorKind, RedisError, ServerErrorKind};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::address::{moved, tls_names};
use super::endpoint::Endpoint;
use super::slots::{self, Address, Primary, Slots, slot};
use crate::error::StoreError;
use crate::rt::future::BoxFuture;
use crate::rt::sync::Mutex;
use crate::store::backend::redis::connection::transport::config::Config;
use crate::store::backend::redis::connection::transport::connect_error::ConnectError;
use crate::store::backend::redis::connection::transport::dial::CONNECT;
use crate::store::backend::redis::connection::transport::discovery::{Discovery, Opened};
use crate::store::backend::redis::connection::transport::node::Node;
use crate::store::backend::redis::connection::transport::request::{self, Answer};
use crate::store::backend::redis::connection::transport::staggered::Staggered;
use crate::store::backend::redis::queries::Script;

/// How many nodes a script may be sent to. Usually the second has the key.
const HOPS: usize = 8;
/// How long a node may take to return the slot map before the next one is queried too.
const PATIENCE: Duration = Duration::from_millis(500);

/// A slot, and the node that has just failed to serve it.
type Failed = (u16, String);

pub(crate) struct Cluster {
    /// The connection to any node, which only reads the slot map and receives notifications.
    pub(crate) seed: Arc<Node>,
    endpoint: Endpoint,
    seed_names: Vec<String>,
    config: Config,
    known: Mutex<Known>,
    /// Held while the slot map is refreshed. Concurrent callers wait for that result.
    reading: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Known {
    slots: Slots,
    /// How many times the slot map has been refreshed.
    readings: u64,
    connections: HashMap<Address, Arc<Node>>,
}

impl Cluster {
    pub(crate) fn new(endpoint: &Endpoint, seeds: &[ConnectionAddr], config: Config) -> Arc<Self> {
        Arc::new_cyclic(|cluster| Self {
            seed: endpoint
                .node(Arc::new(Seeds { addresses: seeds.to_vec(), cluster: cluster.clone() }), &config),
            endpoint: endpoint.clone(),
            seed_names: tls_names(seeds),
            config,
            known: Mutex::default(),
            reading: tokio::sync::Mutex::default(),
        })
    }

    /// The addresses of all primaries, for a new connection to any of them.
    fn addresses(&self) -> Vec<Address> {
        self.known.lock().slots.primaries.iter().map(|primary| primary.address.clone()).collect()
    }

    /// The hostname that a node announces, and those in the URL.
    fn tls_names(&self, address: &ConnectionAddr) -> Vec<String> {
        let (state, address) = (self.known.lock(), address.to_string());
        let node = state.slots.primaries.iter().find(|primary| text(&primary.address) == address);
        node.and_then(|node| node.hostname.as_ref()).into_iter().chain(&self.seed_names).cloned().collect()
    }

    fn learned(&self, slots: Slots) {
        let mut state = self.known.lock();
        state.connections.retain(|address, _| slots.primaries.iter().any(|one| one.address == *address));
        state.slots = slots;
        state.readings += 1;
    }

    /// Runs a script on the node that has `key`. The inner error is the server's own.
    pub(crate) async fn try_run(
        self: &Arc<Self>,
        key: &str,
        script: &Script,
        fill: &(impl Fn(&mut Cmd, &Node) + Sync),
    ) -> Result<Result<Answer, RedisError>, StoreError> {
        let slot = slot(key);
        let (mut node, mut is_asking) = (self.owner(slot).await?, false);
        for _ in 0..HOPS {
            let error = match request::send(&node, script, is_asking, fill).await {
                Ok(Err(error)) if error.kind() != ErrorKind::Server(ServerErrorKind::ClusterDown) => error,
                Ok(Ok(response)) => return Ok(Ok(response)),
                failed => {
                    // The node is unreachable or has left the cluster, and another may have replaced it by now.
                    self.learn(Some((slot, node.dialer.settings.addr().to_string()))).await?;
                    let next = self.owner(slot).await?;
                    if Arc::ptr_eq(&next, &node) {
                        return failed;
                    }
                    (node, is_asking) = (next, false);
                    continue;
                }
            };
            let Some(next) = error.redirect_node().and_then(|(to, _)| slots::address(to, &node.host()))
            else {
                return Ok(Err(error));
            };
            // `ASK` means that the slot is still migrating to that node.
            is_asking = error.kind() == ErrorKind::Server(ServerErrorKind::Ask);
            if !is_asking {
                self.known.lock().slots.moved(slot, next.clone());
            }
            node = self.node(next);
        }
        Err(StoreError::refused(
            "too many redirects: the Redis Cluster nodes disagree on which one serves the key",
        ))
    }

    /// The connections to all primaries, each with its number of replicas.
    pub(crate) async fn primaries(self: &Arc<Self>) -> Result<Vec<(Arc<Node>, u32)>, StoreError> {
        self.learn(None).await?;
        let primaries = self.known.lock().slots.primaries.clone();
        let open = |Primary { address, replicas, .. }| (self.node(address), replicas);
        Ok(primaries.into_iter().map(open).collect())
    }

    async fn owner(self: &Arc<Self>, slot: u16) -> Result<Arc<Node>, StoreError> {
        self.seed.refuse_forks()?;
        for is_last in [false, true] {
            let owner = self.known.lock().slots.owner(slot).cloned();
            match owner {
                Some(owner) => return Ok(self.node(owner)),
                None if is_last => break,
                None => self.learn(None).await?,
            }
        }
        Err(StoreError::refused("no Redis Cluster node currently serves the key's slot"))
    }

    fn node(self: &Arc<Self>, address: Address) -> Arc<Node> {
        match self.known.lock().connections.entry(address) {
            Entry::Occupied(entry) => Arc::clone(entry.get()),
            Entry::Vacant(new) => {
                let member = Arc::new(Member(Arc::downgrade(self)));
                let node = self.endpoint.at(new.key()).node(member, &self.config);
                Arc::clone(new.insert(node))
            }
        }
    }

    /// Whether the cluster has no primary with this address any more.
    async fn has_left(self: &Arc<Self>, address: &str) -> bool {
        self.learn(None).await.is_ok() && !self.addresses().iter().any(|primary| text(primary) == address)
    }

    /// Refreshes the slot map. Concurrent callers share one refresh.
    async fn learn(self: &Arc<Self>, failed: Option<Failed>) -> Result<(), StoreError> {
        self.seed.refuse_forks()?;
        let before = self.known.lock().readings;
        let (caller, response) = oneshot::channel();
        // On the keeper: other callers wait for this refresh, and a caller that is not polled would block them.
        let keeper = self.seed.keeper().map_err(StoreError::refused)?;
        keeper.spawn(Arc::clone(self).read_slots(before, failed, caller));
        response.await.unwrap_or_else(|error| Err(StoreError::refused(error)))
    }

    /// Fetches this node's slot map; `None` if it has left the cluster. In that case the seed connection switches to
    /// another node.
    async fn slots(&self, node: &Arc<Node>) -> Result<Option<Slots>, StoreError> {
        let mut response = request::ask(node, &slots::question()).await?;
        if Arc::ptr_eq(node, &self.seed) && Slots::read(&response, "").is_none() {
            self.seed.lose_and_listen_again(self.seed.link().await?.number);
            response = request::ask(node, &slots::question()).await?;
        }
        Ok(Slots::read(&response, &node.host()))
    }

    /// Refreshes the slot map for a caller that has seen generation `before`, unless it has been refreshed since.
    async fn read_slots(
        self: Arc<Self>,
        before: u64,
        failed: Option<Failed>,
        caller: oneshot::Sender<Result<(), StoreError>>,
    ) {
        let _reading = self.reading.lock().await;
        if caller.is_closed() {
            return;
        }
        let is_known = self.known.lock().readings > before;
        let response = if is_known { Ok(()) } else { self.ask_for_slots(failed).await };
        let _ = caller.send(response);
    }

    /// Queries one node after another. After a failure, looks for a map that assigns the slot to another node, since a
    /// node that is cut off from its cluster still reports the old owner. Falls back to the first response.
    async fn ask_for_slots(self: &Arc<Self>, failed: Option<Failed>) -> Result<(), StoreError> {
        let has_failed = |address: &Address| failed.as_ref().is_some_and(|(_, node)| text(address) == *node);
        let is_fresh = |slots: &Slots| match &failed {
            Some((slot, _)) => slots.owner(*slot).is_some_and(|owner| !has_failed(owner)),
            None => true,
        };
        let others = self.addresses().into_iter().filter(|address| !has_failed(address));
        let others = others.map(|address| self.node(address));
        let (mut first, mut failure) = (None, None);
        let mut attempts = Staggered::new(PATIENCE);
        for node in [Arc::clone(&self.seed)].into_iter().chain(others) {
            attempts.push(async move { timeout(CONNECT + PATIENCE, self.slots(&node)).await });
        }
        while let Some(response) = attempts.next(first.is_none()).await {
            match response {
                Ok(Ok(Some(slots))) if is_fresh(&slots) => {
                    if first.is_some()
                        && let Ok(Some(link)) = self.seed.found()
                    {
                        // The seed may be connected to a node that was cut off. Reconnecting usually picks another one.
                        self.seed.lose_and_listen_again(link.number);
                    }
                    self.learned(slots);
                    return Ok(());
                }
                Ok(Ok(Some(slots))) => first = first.or(Some(slots)),
                Ok(Err(error)) => failure = failure.or(Some(error)),
                _ => {}
            }
        }
        let no_response = || StoreError::refused("no Redis Cluster node responded");
        self.learned(first.ok_or_else(|| failure.unwrap_or_else(no_response))?);
        Ok(())
    }
}

/// Finds any node of the cluster, among the configured ones and the known primaries.
struct Seeds {
    addresses: Vec<ConnectionAddr>,
    cluster: Weak<Cluster>,
}

impl Discovery for Seeds {
    fn addresses<'a>(
        &'a self,
        configured: &'a ConnectionAddr,
    ) -> BoxFuture<'a, Result<Vec<ConnectionAddr>, ConnectError>> {
        let mut addresses = self.addresses.clone();
        for (host, port) in self.cluster.upgrade().map(|cluster| cluster.addresses()).unwrap_or_default() {
            let node = moved(configured, host.to_string(), port);
            if !addresses.contains(&node) {
                addresses.push(node);
            }
        }
        Box::pin(ready(Ok(addresses)))
    }

    fn tls_names(&self, address: &ConnectionAddr) -> Vec<String> {
        self.cluster.upgrade().map(|cluster| cluster.tls_names(address)).unwrap_or_default()
    }

    fn verify<'a>(&'a self, _: &'a ConnectionAddr, opened: Opened) -> BoxFuture<'a, Opened> {
        Box::pin(async move {
            let (link, server) = opened?;
            if link.ask(&slots::question()).await.is_ok_and(|response| Slots::read(&response, "").is_none()) {
                let why = "the node is not part of a Redis Cluster with assigned slots; list nodes that are";
                return Err(ConnectError::transient(why));
            }
            Ok((link, server))
        })
    }

    fn is_seed(&self) -> bool {
        true
    }
}

/// Keeps to one address for as long as the cluster has a primary there.
struct Member(Weak<Cluster>);

impl Discovery for Member {
    fn tls_names(&self, address: &ConnectionAddr) -> Vec<String> {
        self.0.upgrade().map(|cluster| cluster.tls_names(address)).unwrap_or_default()
    }

    fn has_moved<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(cluster) = self.0.upgrade() else { return false };
            cluster.has_left(address).await
        })
    }
}

/// Formats an address as in `Link::address`.
fn text((host, port): &Address) -> String {
    format!("{host}:{port}")
}

//! The nodes of a Redis Cluster: finds the one that has a key, and follows keys that move.
//!
//! Invariant: a script goes to another node only if the one before has certainly done nothing.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, ErrorKind, RedisError, ServerErrorKind};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::connection::Connection;
use super::copies::Answer;
use super::place::Place;
use super::queries::Script;
use super::slots::{Address, Primary, Slots, slot};
use super::{error, slots};
use crate::error::StoreError;
use crate::rt::sync::Mutex;

/// How many nodes a script may be sent to. Usually the second has the key.
const HOPS: usize = 8;
/// How long a node may take to say where the slots are, before another one is asked.
const PATIENCE: Duration = Duration::from_millis(500);

/// A slot, and the node that has just failed to serve it.
type Failed = (u16, String);

#[derive(Default)]
pub(super) struct Nodes {
    known: Mutex<Known>,
    /// For whoever reads the slots. The others wait for what it finds.
    reading: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Known {
    slots: Slots,
    /// How often the slots were read.
    readings: u64,
    connections: HashMap<Address, Arc<Connection>>,
}

impl Nodes {
    /// The addresses of all primaries, for a new connection to any of them.
    pub(super) fn addresses(&self) -> Vec<Address> {
        self.known.lock().slots.primaries.iter().map(|primary| primary.address.clone()).collect()
    }

    fn learned(&self, slots: Slots) {
        let mut known = self.known.lock();
        known.connections.retain(|address, _| slots.primaries.iter().any(|one| one.address == *address));
        known.slots = slots;
        known.readings += 1;
    }
}

impl Connection {
    /// Runs a script about `key`, and about others only if they share its slot. `fill` appends its keys and arguments.
    pub(super) async fn run(
        self: &Arc<Self>,
        key: &str,
        script: &Script,
        fill: impl Fn(&mut Cmd, &Self) + Send + Sync,
    ) -> Result<Answer, StoreError> {
        self.try_run(key, script, fill).await?.map_err(|error| error::of_request(&error, Some(script)))
    }

    /// The same, but returns the server's own error.
    pub(super) async fn try_run(
        self: &Arc<Self>,
        key: &str,
        script: &Script,
        fill: impl Fn(&mut Cmd, &Self) + Send + Sync,
    ) -> Result<Result<Answer, RedisError>, StoreError> {
        let Some(nodes) = &self.nodes else { return self.send(script, false, &fill).await };
        let slot = slot(key);
        let (mut node, mut is_asking) = (self.owner(nodes, slot).await?, false);
        for _ in 0..HOPS {
            let error = match node.send(script, is_asking, &fill).await {
                Ok(Err(error)) if error.kind() != ErrorKind::Server(ServerErrorKind::ClusterDown) => error,
                Ok(Ok(answer)) => return Ok(Ok(answer)),
                failed => {
                    // It is out of reach or was removed from the cluster, and another one may have its place by now.
                    self.learn(nodes, Some((slot, node.place().settings().addr().to_string()))).await?;
                    let next = self.owner(nodes, slot).await?;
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
            // The key is about to move there.
            is_asking = error.kind() == ErrorKind::Server(ServerErrorKind::Ask);
            if !is_asking {
                nodes.known.lock().slots.moved(slot, next.clone());
            }
            node = self.node(nodes, next);
        }
        Err(StoreError::refused("the nodes of the Redis Cluster do not agree on who has the key"))
    }

    /// The connections to all primaries: this one, if the server is no cluster.
    pub(super) async fn primaries(self: &Arc<Self>) -> Result<Vec<(Arc<Self>, u32)>, StoreError> {
        let Some(nodes) = &self.nodes else { return Ok(vec![(Arc::clone(self), 0)]) };
        self.learn(nodes, None).await?;
        let primaries = nodes.known.lock().slots.primaries.clone();
        let open = |Primary { address, replicas }| (self.node(nodes, address), replicas);
        Ok(primaries.into_iter().map(open).collect())
    }

    async fn owner(self: &Arc<Self>, nodes: &Nodes, slot: u16) -> Result<Arc<Self>, StoreError> {
        self.refuse_forks()?;
        for is_last in [false, true] {
            let owner = nodes.known.lock().slots.owner(slot).cloned();
            match owner {
                Some(owner) => return Ok(self.node(nodes, owner)),
                None if is_last => break,
                None => self.learn(nodes, None).await?,
            }
        }
        Err(StoreError::refused("no node of the Redis Cluster has the key at the moment"))
    }

    fn node(self: &Arc<Self>, nodes: &Nodes, address: Address) -> Arc<Self> {
        match nodes.known.lock().connections.entry(address) {
            Entry::Occupied(known) => Arc::clone(known.get()),
            Entry::Vacant(new) => {
                let place = Place::node(self, new.key());
                Arc::clone(new.insert(Self::new(place, self.options().clone())))
            }
        }
    }

    /// Whether the cluster has no primary with this address any more.
    pub(super) async fn has_left(self: &Arc<Self>, address: &str) -> bool {
        let Some(nodes) = &self.nodes else { return false };
        self.learn(nodes, None).await.is_ok()
            && !nodes.addresses().iter().any(|primary| text(primary) == address)
    }

    /// Asks where the slots are. Requests that want to know it at the same time share the answer.
    async fn learn(self: &Arc<Self>, nodes: &Nodes, failed: Option<Failed>) -> Result<(), StoreError> {
        self.refuse_forks()?;
        let before = nodes.known.lock().readings;
        let (caller, answer) = oneshot::channel();
        // On the keeper: the others wait for this reading, and a caller that is not polled would block them.
        let keeper = self.keeper().map_err(StoreError::refused)?;
        keeper.spawn(Arc::clone(self).read_slots(before, failed, caller));
        answer.await.unwrap_or_else(|error| Err(StoreError::refused(error)))
    }

    /// Where the slots are, as this node says; `None` if it was removed from the cluster. The connection that only asks then
    /// turns to another node.
    async fn slots(self: &Arc<Self>) -> Result<Option<Slots>, StoreError> {
        let mut answer = self.ask(&slots::question()).await?;
        if self.nodes.is_some() && Slots::read(&answer, "").is_none() {
            self.lose_and_listen_again(self.link().await?.number);
            answer = self.ask(&slots::question()).await?;
        }
        Ok(Slots::read(&answer, &self.host()))
    }

    /// Reads the slots for a caller that has seen the reading number `before`, unless there was another one since.
    async fn read_slots(
        self: Arc<Self>,
        before: u64,
        failed: Option<Failed>,
        caller: oneshot::Sender<Result<(), StoreError>>,
    ) {
        let Some(nodes) = &self.nodes else { return };
        let _reading = nodes.reading.lock().await;
        if caller.is_closed() {
            return;
        }
        let is_known = nodes.known.lock().readings > before;
        let answer = if is_known { Ok(()) } else { self.ask_for_slots(nodes, failed).await };
        let _ = caller.send(answer);
    }

    /// Asks one node after the other. After a failure, only an answer that names another owner of the slot is news: a node
    /// that was cut off from its cluster still says what was true before. Without such an answer, the first one counts.
    async fn ask_for_slots(
        self: &Arc<Self>,
        nodes: &Nodes,
        failed: Option<Failed>,
    ) -> Result<(), StoreError> {
        let has_failed = |address: &Address| failed.as_ref().is_some_and(|(_, node)| text(address) == *node);
        let is_news = |slots: &Slots| match &failed {
            Some((slot, _)) => slots.owner(*slot).is_some_and(|owner| !has_failed(owner)),
            None => true,
        };
        let others = nodes.addresses().into_iter().filter(|address| !has_failed(address));
        let others = others.map(|address| self.node(nodes, address));
        let (mut first, mut failure) = (None, None);
        for node in [Arc::clone(self)].into_iter().chain(others) {
            match timeout(PATIENCE, node.slots()).await {
                Ok(Ok(Some(slots))) if is_news(&slots) => {
                    if first.is_some()
                        && let Ok(Some(link)) = self.found()
                    {
                        // It may lead to a node that was cut off. The next connection usually leads to another one.
                        self.lose_and_listen_again(link.number);
                    }
                    nodes.learned(slots);
                    return Ok(());
                }
                Ok(Ok(Some(slots))) => first = first.or(Some(slots)),
                Ok(Err(error)) => failure = failure.or(Some(error)),
                _ => {}
            }
        }
        let nobody = || StoreError::refused("no node of the Redis Cluster answers");
        nodes.learned(first.ok_or_else(|| failure.unwrap_or_else(nobody))?);
        Ok(())
    }
}

/// Host and port, as connections name them.
fn text((host, port): &Address) -> String {
    format!("{host}:{port}")
}

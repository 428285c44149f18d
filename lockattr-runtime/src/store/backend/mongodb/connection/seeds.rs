//! Passes the servers that one driver client has discovered on to the client that replaces it.
//!
//! The hosts in the URL are only a starting point for discovery, and may be gone by the time that a client is replaced.

use std::sync::Arc;

use mongodb::TopologyType;
use mongodb::event::EventHandler;
use mongodb::event::sdam::{SdamEvent, TopologyDescription};
use mongodb::options::{ClientOptions, ServerAddress};

use crate::rt::sync::Mutex;

#[derive(Default)]
pub(super) struct SeedList(Arc<Mutex<DiscoveredServers>>);

#[derive(Default)]
struct DiscoveredServers {
    hosts: Vec<ServerAddress>,
    set_name: Option<String>,
}

impl SeedList {
    /// Adds the servers that earlier clients discovered to `settings`, and installs an event handler that records the
    /// servers which the new client discovers.
    pub(super) fn add_hosts_and_track_topology(&self, settings: &mut ClientOptions) {
        let known = self.0.lock();
        for host in &known.hosts {
            if !settings.hosts.contains(host) {
                settings.hosts.push(host.clone());
            }
        }
        // Require the known replica set name, because the address of a former member may belong to another replica set
        // by now.
        settings.repl_set_name = settings.repl_set_name.take().or_else(|| known.set_name.clone());

        let (known, application) = (Arc::clone(&self.0), settings.sdam_event_handler.take());
        settings.sdam_event_handler = Some(EventHandler::callback(move |event| {
            if let SdamEvent::TopologyDescriptionChanged(change) = &event {
                known.lock().update_if_topology_is_complete(&change.new_description);
            }
            forward_event(application.as_ref(), event);
        }));
    }
}

impl DiscoveredServers {
    fn update_if_topology_is_complete(&mut self, topology: &TopologyDescription) {
        // Record the servers only for a replica set with a primary, or a sharded cluster. In any other topology the
        // list is incomplete, or the driver may allow the client only one host.
        if matches!(topology.topology_type(), TopologyType::ReplicaSetWithPrimary | TopologyType::Sharded) {
            self.hosts = topology.servers().into_keys().cloned().collect();
            self.set_name = topology.set_name().cloned();
        }
    }
}

/// Passes `event` on to the application's own handler. The driver takes only one handler, and has no public method for
/// calling an `EventHandler`.
fn forward_event(handler: Option<&EventHandler<SdamEvent>>, event: SdamEvent) {
    match handler {
        Some(EventHandler::Callback(callback)) => callback(event),
        Some(EventHandler::AsyncCallback(callback)) => drop(tokio::spawn(callback(event))),
        Some(EventHandler::TokioMpsc(sender)) => {
            let sender = sender.clone();
            tokio::spawn(async move { sender.send(event).await.is_ok() });
        }
        _ => {}
    }
}

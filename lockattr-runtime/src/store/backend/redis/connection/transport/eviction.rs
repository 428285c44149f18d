//! Tracks the server's eviction policy, which can change at run time.
//!
//! Invariant: while the server is known to evict held locks, it is sent no acquisition unless `allow_eviction` is set.
//! Locks that are already held are still renewed and released, over new connections too.

use std::sync::atomic::{AtomicBool, Ordering};

use super::info::ServerInfo;
use crate::error::{Capability, StoreError};
use crate::store::backend::redis::queries::Script;

const REMEDY: &str = "turn eviction off (`noeviction`), set the policy to `volatile-lru`, use another server, or set \
                      `allow_eviction`";

#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// The user has set `allow_eviction`, which accepts a policy that may evict held locks.
    is_allowed: bool,
    /// The policy may evict keys that have a TTL, so records in use must not be given one.
    pub(super) is_volatile: AtomicBool,
    /// The policy was acceptable on some earlier connection, so this process may still hold locks on the server.
    was_accepted: AtomicBool,
    rejects_grants: AtomicBool,
}

impl Eviction {
    pub(super) fn new(is_allowed: bool) -> Self {
        Self { is_allowed, ..Self::default() }
    }

    fn rejection_reason(&self, server: &ServerInfo) -> Option<String> {
        server.eviction_risk().filter(|_| !self.is_allowed).map(|why| format!("{why}; {REMEDY}"))
    }

    /// Records the policy that a new connection found. An unsafe policy fails the connection only if no earlier
    /// connection was accepted, because locks that are already held must still be renewed and released.
    pub(super) fn accept_policy(&self, server: &ServerInfo) -> Result<(), String> {
        if let Some(why) = self.rejection_reason(server)
            && !self.was_accepted.load(Ordering::Relaxed)
        {
            return Err(why);
        }
        self.was_accepted.store(true, Ordering::Relaxed);
        self.update_policy(server);
        Ok(())
    }

    pub(crate) fn update_policy(&self, server: &ServerInfo) {
        self.is_volatile.store(server.evicts_volatile(), Ordering::Relaxed);
        let objection = self.rejection_reason(server);
        let was_known = self.rejects_grants.swap(objection.is_some(), Ordering::Relaxed);
        if let Some(why) = objection.filter(|_| !was_known) {
            tracing::warn!(store = "redis", "new locks are rejected: {why}");
        }
    }

    /// Rejects a script that would grant a lock which the server may evict.
    pub(super) fn check_policy(&self, script: &Script) -> Result<(), StoreError> {
        if self.rejects_grants.load(Ordering::Relaxed) && script.is_acquisition() {
            let why = format!("the server's `maxmemory-policy` now allows it to evict held locks; {REMEDY}");
            return Err(StoreError::refused(why).lasting().with_failed_capability(Capability::Grant));
        }
        Ok(())
    }
}

//! What the calls of one denial have seen.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;

use lockattr::LockError;
use tokio::sync::watch;

use super::{Effect, When};

#[derive(Default)]
pub(super) struct Ledger {
    /// For each key, how many holders each of its running bodies allows.
    inside: Mutex<HashMap<String, Vec<usize>>>,
    /// The keys under which a body has started.
    started: watch::Sender<HashSet<String>>,
    permanent_errors: Mutex<Vec<String>>,
    faults: Mutex<Vec<String>>,
}

/// A running body.
pub(super) struct Inside<'a> {
    ledger: &'a Ledger,
    key: &'a str,
    room: usize,
}

impl Ledger {
    /// Starts a body that tolerates `room` holders of `key`, including itself.
    pub(super) fn enter<'a>(&'a self, key: &'a str, room: usize) -> Inside<'a> {
        self.started.send_if_modified(|keys| keys.insert(key.to_owned()));

        let mut inside = self.inside.lock().unwrap();
        let bodies = inside.entry(key.to_owned()).or_default();
        bodies.push(room);
        if bodies.iter().any(|room| bodies.len() > *room) {
            self.fault(format!("{key}: too many holders"));
        }
        Inside { ledger: self, key, room }
    }

    pub(super) fn has_run(&self, key: &str) -> bool {
        self.started.borrow().contains(key)
    }

    pub(super) async fn wait_for_run(&self, key: &str) {
        self.started.subscribe().wait_for(|keys| keys.contains(key)).await.unwrap();
    }

    /// Notes the error of a user's request. A retryable one may come from a slow machine, and names no permission.
    pub(super) fn note<T>(&self, result: Result<T, LockError>) -> Option<T> {
        if let Err(error @ LockError::Store { .. }) = &result
            && !error.is_retryable()
        {
            self.permanent_errors.lock().unwrap().push(error.to_string());
        }
        result.ok()
    }

    pub(super) fn fault(&self, text: String) {
        self.faults.lock().unwrap().push(text);
    }

    pub(super) fn into_faults(self, when: When, effect: Effect) -> Vec<String> {
        let mut faults = self.faults.into_inner().unwrap();
        let mut errors = self.permanent_errors.into_inner().unwrap();

        if let Effect::Names(name) = effect {
            // A connected process may not need the permission again.
            if errors.is_empty() && when == When::BeforeConnecting {
                faults.push(format!("no error names {name}"));
            }
            errors.retain(|error| !error.contains(name));
        }
        faults.extend(errors.first().map(|error| format!("an unexpected error: {error}")));
        faults
    }
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        let mut inside = self.ledger.inside.lock().unwrap();
        let bodies = inside.get_mut(self.key).unwrap();
        let own = bodies.iter().position(|room| *room == self.room).unwrap();
        bodies.swap_remove(own);
    }
}

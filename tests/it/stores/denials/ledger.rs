//! What the calls of one denial have seen.

use std::collections::HashMap;
use std::sync::Mutex;

use lockattr::LockError;

use super::{Effect, When};

#[derive(Default)]
pub(super) struct Ledger {
    /// For each key, how many holders each of its running bodies allows.
    inside: Mutex<HashMap<String, Vec<usize>>>,
    /// How many bodies have started under each key.
    runs: Mutex<HashMap<String, usize>>,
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
        *self.runs.lock().unwrap().entry(key.to_owned()).or_default() += 1;

        let mut inside = self.inside.lock().unwrap();
        let bodies = inside.entry(key.to_owned()).or_default();
        bodies.push(room);
        if bodies.iter().any(|room| bodies.len() > *room) {
            self.fault(format!("{key}: too many holders"));
        }
        Inside { ledger: self, key, room }
    }

    pub(super) fn runs(&self, key: &str) -> usize {
        self.runs.lock().unwrap().get(key).copied().unwrap_or_default()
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

//! A nested call's wait counts against the `max_hold` of the bodies around it.

use std::sync::Arc;

use super::request::LockRequest;
use crate::held::{AwaitedKey, Held};
use crate::lock::call_sites::{Warning, warn_once};
use crate::lock::scope;
use crate::observe;
use crate::rt::sync::Mutex;

impl LockRequest<'_> {
    /// Tells each enclosing lock with a `max_hold` that its body now waits, and warns if the wait can outlast it.
    pub(super) fn announce_wait(&self) -> Option<AwaitedKey> {
        let name = &self.key_names[0];
        let mut awaited = None;
        for hold in scope::held_locks().collect::<Vec<_>>().iter().flat_map(Held::holds) {
            let Some(max_hold) = hold.update_validity(|validity| validity.max_hold()) else { continue };
            hold.add_awaited_key(awaited.get_or_insert_with(|| Arc::new(Mutex::new(name.clone()))));
            if self.options.wait.limit() > max_hold {
                warn_once(self.call_site, Warning::LongNestedWait, || {
                    observe::warn_of_long_nested_wait(name, hold.first_key_name(), max_hold, self.call_site);
                });
            }
        }
        awaited
    }
}

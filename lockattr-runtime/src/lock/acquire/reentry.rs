//! The way into a lock: keys that the running body already holds are entered again, the others are taken anew.
//!
//! Invariant: a body that holds some of the keys waits for the others only if they come after all that it
//! holds, in the order in which sets of keys are taken. So no two such bodies wait for each other.

use std::borrow::Cow;
use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use super::request::Request;
use crate::error::{LockError, Locked};
use crate::held::validity::Standing;
use crate::lock::guard::Guard;
use crate::lock::locker::Locker;
use crate::lock::scope;
use crate::options::{LockOptions, Wait};
use crate::time::Moment;

impl Locker {
    /// Enters the locks again by which the running body holds some of `keys`, and takes the other keys anew.
    ///
    /// If the body holds all the keys, nothing new is taken. So a body that runs on during a shutdown can
    /// still do this.
    pub(super) async fn enter_again(
        &self,
        keys: Vec<Locked>,
        options: &LockOptions,
        place: &'static Location<'static>,
        started: Moment,
    ) -> Result<Guard, LockError> {
        let request = Request::new(self, keys, options, place, started)?;
        let (mut entered, mut rest) = (Vec::<Guard>::new(), Vec::new());
        let mut first = None;
        for (key, name) in request.keys.iter().zip(&request.names) {
            let around = scope::holder_of(self.shared.store_id(), key).map(|(hold, _)| hold);
            if let Some(hold) = around.filter(|hold| hold.leases[0].mode.covers(request.mode)) {
                if entered.iter().any(|guard| std::ptr::eq(guard.hold(), &raw const *hold)) {
                    continue;
                }
                if let Standing::Lost(cause) = hold.standing() {
                    return Err(hold.lost_error(cause));
                }
                // Without a guard the lock is being given back, and the key is taken anew.
                if let Some(guard) = Guard::again(&self.shared, &hold, options) {
                    entered.push(guard);
                    continue;
                }
            }
            first.get_or_insert(key);
            rest.push(name.clone());
        }
        let mut options = Cow::Borrowed(options);
        if !entered.is_empty() && first.is_some_and(|first| !self.comes_last(first)) {
            options.to_mut().wait = Wait::AtMost(Duration::ZERO);
        }
        let inner = match entered.pop() {
            Some(inner) if rest.is_empty() => inner,
            last => {
                entered.extend(last);
                self.take_anew(rest, &options, place, started).await?
            }
        };
        Ok(inner.with_those_around(entered))
    }

    /// Whether `key` comes after all keys of this store that the running body holds.
    fn comes_last(&self, key: &Arc<str>) -> bool {
        scope::keys(self.shared.store_id()).iter().all(|held| held < key)
    }
}

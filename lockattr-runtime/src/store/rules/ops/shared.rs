//! Requests on a shared key: joining its group, and keeping new members out while a writer waits.

use std::time::Duration;

use super::{News, Request};
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Lease};
use crate::store::rules::clock::Reading;
use crate::store::rules::entry::Entry;
use crate::store::rules::group::{Group, wait_beside, wait_for_turn};

/// Adds `lease` to the key's group. Call `clamp_expiry` on `entry` first.
pub(crate) fn acquire(entry: &mut Entry, lease: &Lease, at: Reading) -> Result<Acquired, StoreError> {
    if lease.once_per.is_some() {
        return Err(StoreError::refused("`once_per` requires an exclusive lock").not_retryable());
    }
    let group = Group::of(entry, at.now);
    let response = match &group {
        Some(group) => group.refusal(lease, at.now),
        None => super::refusal(entry, lease, at),
    };
    if let Some(response) = response {
        return Ok(response);
    }
    let (first, last) = super::tokens(entry, lease, at)?;
    let mut group = group.unwrap_or_else(|| Group::new(lease));
    group.let_in(lease, first, at.now);
    (entry.token, entry.granted, entry.granted_wall) = (last, at.now, at.wall);
    group.save(entry, at);
    Ok(Acquired::Granted { token: FencingToken::new(first), remaining: lease.ttl })
}

/// [`reserve_for_writer`] as a separate request, for stores that update one record at a time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitForTurn<'a>(pub(crate) &'a Lease);

impl Request for WaitForTurn<'_> {
    type Answer = bool;

    fn decide(self, record: &mut Entry, at: Reading) -> Result<(bool, Option<News>), StoreError> {
        Ok((wait_for_turn(record, self.0, at), None))
    }
}

/// [`reserve_earlier_key`] as a separate request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitBeside(pub(crate) Duration);

impl Request for WaitBeside {
    type Answer = ();

    fn decide(self, record: &mut Entry, at: Reading) -> Result<((), Option<News>), StoreError> {
        wait_beside(record, self.0, at);
        Ok(((), None))
    }
}

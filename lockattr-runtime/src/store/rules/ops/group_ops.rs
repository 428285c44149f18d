//! Requests on a shared key: joining its group, ending one member, and keeping new members out while a writer waits.

use std::sync::Arc;
use std::time::Duration;

use super::{Release, Rule, WatchEvent};
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Forced, Lease, Mode};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::group::{
    Group, bar_joins, bar_joins_if_blocked, has_only_min_holds, owner_of_token, permits_in_use,
};
use crate::store::rules::record_data::RecordData;

/// Acquires a shared lease: adds its owner to the key's group, unless something blocks it. Call `clamp_expiry_to_one_ttl` on
/// `record` first.
pub(crate) fn acquire(
    record: &mut RecordData,
    lease: &Lease,
    at: ClockReading,
) -> Result<Acquired, StoreError> {
    let mut group = Group::from_record(record, at.now);
    let (response, is_new) = join(record, &mut group, lease, at)?;
    if let Some(group) = group.filter(|_| is_new) {
        group.write_to_record(record, at);
    }
    Ok(response)
}

/// Like [`acquire`], but leaves it to the caller to write `group` into the record. Also returns whether the grant is new.
pub(super) fn join(
    record: &mut RecordData,
    group: &mut Option<Group>,
    lease: &Lease,
    at: ClockReading,
) -> Result<(Acquired, bool), StoreError> {
    if lease.once_per.is_some() {
        return Err(StoreError::refused("`once_per` requires an exclusive lock").not_retryable());
    }
    let other_permits = group.as_ref().and_then(|group| group.other_permits(lease, at.now));
    let hint = |response: Acquired| match other_permits {
        Some(_) => response.with_hint(|hints| hints.other_permits = other_permits),
        None => response,
    };
    let response = match group {
        Some(group) => group.rejection_or_existing_grant(lease, at.now).map(|response| match response {
            Acquired::Taken { remaining, holder: None, .. }
                if are_all_permits_in_min_hold(record, lease, at) =>
            {
                super::rejection_without_holder(record, lease, at, remaining)
            }
            response => response,
        }),
        None => super::rejection_or_existing_grant(record, lease, at),
    };
    if let Some(response) = response {
        return Ok((hint(response), false));
    }

    let (first, last) = super::next_token_block(record, lease, at)?;
    group.get_or_insert_with(|| Group::new(lease)).add_member_and_prune_expired(lease, first, at.now);
    record.token = last;
    record.granted = at.now;
    record.granted_wall = at.wall;
    Ok((hint(Acquired::granted(FencingToken::new(first), lease.ttl)), true))
}

fn are_all_permits_in_min_hold(record: &RecordData, lease: &Lease, at: ClockReading) -> bool {
    let Mode::Permits(permits) = lease.mode else { return false };
    let in_use = u32::try_from(permits_in_use(record, lease, at.now)).unwrap_or(u32::MAX);
    has_only_min_holds(record) && in_use >= permits.get()
}

/// Releases the lease of the member that was granted this token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForceReleaseMember<'a>(pub(crate) &'a Arc<str>, pub(crate) FencingToken);

impl Rule for ForceReleaseMember<'_> {
    type Response = Forced;

    fn apply(
        self,
        record: &mut RecordData,
        at: ClockReading,
    ) -> Result<(Forced, Option<WatchEvent>), StoreError> {
        let Self(key, token) = self;
        let Some(owner) = owner_of_token(record, token, at.now) else {
            return Ok((Forced::StaleToken, None));
        };
        let lease = Lease { mode: Mode::Shared, ..Lease::new(Arc::clone(key), owner, Duration::ZERO) };
        Ok((Forced::Released, Release(&lease, None).apply(record, at)?.1))
    }
}

/// [`bar_joins_if_blocked`] as a separate request, for stores that update one record at a time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BarJoinsForWriter<'a>(pub(crate) &'a Lease);

impl Rule for BarJoinsForWriter<'_> {
    type Response = bool;

    fn apply(
        self,
        record: &mut RecordData,
        at: ClockReading,
    ) -> Result<(bool, Option<WatchEvent>), StoreError> {
        Ok((bar_joins_if_blocked(record, self.0, at), None))
    }
}

/// [`bar_joins`] as a separate request. The field is how long the writer will wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BarJoinsAtLowerRankedKey(pub(crate) Duration);

impl Rule for BarJoinsAtLowerRankedKey {
    type Response = ();

    fn apply(
        self,
        record: &mut RecordData,
        at: ClockReading,
    ) -> Result<((), Option<WatchEvent>), StoreError> {
        bar_joins(record, self.0, at);
        Ok(((), None))
    }
}

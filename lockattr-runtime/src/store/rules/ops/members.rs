//! The steps of readers and permit holders as values, so that several can be applied to one record.
//!
//! Invariant: [`apply_member_steps`] responds as the same steps would one by one, at the same time.

use std::sync::Arc;
use std::time::Duration;

use super::{Acquire, Release, Renew, ResponseDependsOn, Rule, WatchEvent, group_ops};
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Released, Renewed};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::group::{self, Group};
use crate::store::rules::record_data::RecordData;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberStep {
    Join,
    Renew,
    /// With its minimum hold.
    Leave(Option<Duration>),
}

#[derive(Debug, PartialEq)]
pub(crate) enum MemberResponse {
    Join(Acquired),
    Renew(Renewed),
    Leave(Released),
}

/// The rule of one step.
#[derive(Clone, Copy)]
pub(crate) struct MemberRule<'a>(pub(crate) MemberStep, pub(crate) &'a Lease);

impl Rule for MemberRule<'_> {
    type Response = MemberResponse;

    fn apply(
        self,
        record: &mut RecordData,
        at: ClockReading,
    ) -> Result<(MemberResponse, Option<WatchEvent>), StoreError> {
        let Self(step, lease) = self;
        Ok(match step {
            MemberStep::Join => (MemberResponse::Join(Acquire(lease).apply(record, at)?.0), None),
            MemberStep::Renew => (MemberResponse::Renew(group::renew(record, lease, at)), None),
            MemberStep::Leave(keep) => {
                let (response, event) = Release(lease, keep).apply(record, at)?;
                (MemberResponse::Leave(response), event)
            }
        })
    }

    fn response_depends_on(response: &MemberResponse) -> ResponseDependsOn {
        match response {
            MemberResponse::Join(response) => Acquire::response_depends_on(response),
            MemberResponse::Renew(response) => Renew::response_depends_on(response),
            MemberResponse::Leave(response) => Release::response_depends_on(response),
        }
    }

    fn member(&self) -> Option<&Lease> {
        (!matches!(self.0, MemberStep::Leave(_))).then_some(self.1)
    }

    fn lease(&self) -> Option<&Lease> {
        Some(self.1)
    }

    fn response_while_pinned(self, record: &RecordData) -> Option<MemberResponse> {
        Acquire(self.1)
            .response_while_pinned(record)
            .filter(|_| self.0 == MemberStep::Join)
            .map(MemberResponse::Join)
    }
}

/// A step's response, and whether the step has changed the group.
pub(crate) type Applied = Result<(MemberResponse, bool), StoreError>;

/// Applies `steps` in order. The group is decoded and encoded once, since that takes far longer than a step.
pub(crate) fn apply_member_steps<'a>(
    record: &mut RecordData,
    steps: impl Iterator<Item = MemberRule<'a>>,
    at: ClockReading,
) -> (Vec<Applied>, Option<WatchEvent>) {
    record.clamp_expiry_to_one_ttl(at.now);
    let mut group = Group::from_record(record, at.now);
    let mut left = None;

    let apply = |MemberRule(step, lease): MemberRule<'a>| match step {
        MemberStep::Join => {
            let (response, is_new) = group_ops::join(record, &mut group, lease, at)?;
            Ok((MemberResponse::Join(response), is_new))
        }
        MemberStep::Renew => {
            let (response, is_extended) =
                group.as_mut().map_or((Renewed::Lost, false), |group| group.renew(lease, at.now));
            Ok((MemberResponse::Renew(response), is_extended))
        }
        MemberStep::Leave(keep) => {
            let response =
                group.as_mut().map_or(Released::NotHeld, |group| group.release(lease, keep, at.now));
            let has_left = response == Released::Released;
            left = left.or(has_left.then_some(lease));
            Ok((MemberResponse::Leave(response), has_left))
        }
    };
    let applied: Vec<Applied> = steps.map(apply).collect();

    let before = Arc::clone(&record.holder);
    if let Some(group) = group.filter(|_| applied.iter().flatten().any(|(_, has_changed)| *has_changed)) {
        group.write_to_record(record, at);
    }

    let is_free = |_: &&Lease| {
        record.remaining(at.now).is_zero() || group::permit_was_released(&before, &record.holder)
    };
    (applied, left.filter(is_free).map(|lease| WatchEvent::Freed(Arc::clone(&lease.key))))
}

//! A step's change to a group, as member lines to remove and to add. A store can apply it after other members have
//! joined, renewed or left, so these steps do not conflict.
//!
//! Invariant: an edit's conditions cover all that the step relied on. So it fails, or does what the rules would do
//! to the current record. The rules themselves stay in `group`.

#[cfg(test)]
#[cfg(feature = "_searches")]
mod model;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use super::{Group, MAX_FORMER_MEMBERS, encoding};
use crate::lease::{Lease, Mode, Owner};
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

/// The length of a full list of former members. Each takes a space and 32 digits.
pub(crate) const MAX_FORMER_BYTES: usize = MAX_FORMER_MEMBERS * 33;

/// A store applies an edit only if all of this holds:
///
/// 1. The group `owner` holds the record, so no writer does.
/// 2. The label begins with `head`, so the mode is the same, and no writer has barred joins since.
/// 3. Every line in `removed` is there, so no such member has renewed, left or been pruned since.
/// 4. The joiner is neither a member nor a former one, and its tokens do not exceed `MAX_TOKEN`.
/// 5. Between one and `limit` members remain, which is the joiner's own permit count. Only a compare-and-swap frees a record.
///
/// The record's expiry and TTL become the greatest of its members'.
#[derive(Debug)]
pub(crate) struct Edit<'a> {
    pub(crate) owner: Owner,
    pub(crate) head: String,
    pub(crate) new_head: String,
    /// To append to the former members, of which the last [`MAX_FORMER_BYTES`] stay.
    pub(crate) former: String,
    pub(crate) removed: Vec<&'a str>,
    pub(crate) added: Vec<&'a str>,
    pub(crate) joiner: Option<Joiner<'a>>,
    pub(crate) limit: u32,
    /// The record that the step made of its snapshot. A join also stores its time of grant.
    pub(crate) after: &'a RecordData,
}

/// A new member. Only the store knows the next token, so it builds the line: `owner`, the first token and `rest`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Joiner<'a> {
    pub(crate) owner: &'a str,
    /// The number of tokens. The last is at least that of [`Edit::after`].
    pub(crate) tokens: u64,
    pub(crate) rest: &'a str,
}

impl<'a> Edit<'a> {
    /// `None` unless the same group holds both records, in the same mode.
    ///
    /// The line of `member` is rewritten even if it is unchanged, which confirms a repeated request on the replicas.
    pub(crate) fn between(
        before: &'a RecordData,
        after: &'a RecordData,
        member: Option<&Lease>,
        now: Moment,
    ) -> Option<Self> {
        let owner = before.owner.filter(|_| before.owner == after.owner)?;
        // The clock has gone back, so the step has shortened the record's expiry. An edit would restore it from the lines.
        if before.expires? > now + before.ttl {
            return None;
        }
        let old = Group::from_record(before, now)?;
        let new = Group::from_record(after, now).filter(|new| new.mode == old.mode)?;
        let mode = member.map(|lease| lease.mode);
        let member = member.map(|lease| encoding::encode_owner(lease.owner));
        let lines = |record: &'a RecordData| record.holder.label.split('\n').skip(1);
        let changed = |record, other| {
            let other: HashSet<_> = lines(other).collect();
            let is_members = |line: &str| member.as_ref().is_some_and(|member| line.starts_with(member));
            lines(record).filter(|line| !other.contains(line) || is_members(line)).collect()
        };
        let former = new.former_members.iter().filter(|owner| !old.former_members.contains(owner));
        let mut edit = Self {
            owner,
            head: encoding::encode_head(&old),
            new_head: encoding::encode_head(&new),
            former: former.flat_map(|owner| [" ".to_owned(), encoding::encode_owner(*owner)]).collect(),
            removed: changed(before, after),
            added: changed(after, before),
            joiner: None,
            limit: u32::MAX,
            after,
        };
        if after.token != before.token {
            let (owner, line) = edit.added.pop()?.split_once(' ')?;
            let tokens = after.token - new.members.last()?.token + 1;
            edit.joiner = Some(Joiner { owner, tokens, rest: line.split_once(' ')?.1 });
            if let Mode::Permits(permits) = mode? {
                edit.limit = permits.get();
            }
        }
        // Otherwise the response rests on a former member's line, which no condition checks.
        (before != after || !edit.removed.is_empty()).then_some(edit)
    }

    /// Whether a member joins or leaves, as opposed to a renewal or a writer's barrier.
    pub(crate) fn changes_members(&self) -> bool {
        self.joiner.is_some() || !self.former.is_empty()
    }
}

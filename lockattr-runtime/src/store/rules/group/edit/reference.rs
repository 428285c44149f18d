//! What a store does with an edit, and the ways in which it or the client could get that wrong.

use std::sync::Arc;

use super::{Edit, MAX_FORMER_BYTES, encoding};
use crate::lease::Holder;
use crate::store::rules::record_data::{MAX_TOKEN, RecordData};

/// A broken variant, which the tests must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// The store ignores the condition with this number.
    Ignores(u8),
    /// The store checks the fourth condition only for the first joiner, so a resent request can add another twice.
    ChecksFirstJoiner,
    /// The client reports the tokens of its snapshot, which may be below one that was granted before a late follower came.
    StaleTokens,
    /// The client takes an edit that removes more lines than it adds for a mere release.
    SkipsReplicas,
}

/// The record after `edit`, or `None` if a condition fails.
pub(crate) fn apply(edit: &Edit<'_>, record: &RecordData, flaw: Option<Flaw>) -> Option<RecordData> {
    let require = |condition, holds: bool| (holds || flaw == Some(Flaw::Ignores(condition))).then_some(());
    require(1, record.owner == Some(edit.owner))?;

    let mut members: Vec<_> = record.holder.label.split('\n').map(str::to_owned).collect();
    let first_line = members.remove(0);
    let words: Vec<_> = first_line.split(' ').collect();
    let (head, formers) = first_line.split_at(words.get(..5)?.join(" ").len());
    require(2, head == edit.head)?;
    require(3, edit.removed.iter().all(|line| members.iter().any(|member| member == line)))?;

    members.retain(|member| !edit.removed.contains(&&**member));
    members.extend(edit.added.iter().map(|line| (*line).to_owned()));

    let mut record = record.clone();
    if edit.tokens > 0 {
        record.token = edit.after.token.max(record.token + edit.tokens);
        record.granted = edit.after.granted;
    }

    for (index, joiner) in edit.joiners.iter().enumerate() {
        let is_known =
            formers.contains(joiner.owner) || members.iter().any(|line| line.starts_with(joiner.owner));
        let is_checked = index == 0 || flaw != Some(Flaw::ChecksFirstJoiner);
        require(4, !(is_checked && is_known) && record.token <= MAX_TOKEN)?;
        members.push(format!("{} {} {}", joiner.owner, record.token - joiner.offset, joiner.rest));
    }
    require(5, (1..=edit.limit as usize).contains(&members.len()))?;

    let formers = format!("{formers}{}", edit.former);
    let formers = &formers[formers.len().saturating_sub(MAX_FORMER_BYTES)..];
    let label = format!("{}{formers}\n{}", edit.new_head, members.join("\n"));

    let group = encoding::decode(&label)?;
    record.expires = group.members.iter().map(|member| member.expires).max();
    record.ttl = group.members.iter().map(|member| member.ttl).max()?;
    record.holder = Arc::new(Holder::new("", 0, label));
    Some(record)
}

//! Compares edits with the rules, in seeded simulations of clients whose writes arrive late, twice or never.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use super::{Edit, Group, MAX_FORMER_BYTES, encoding};
use crate::lease::{Holder, Lease, Mode, Owner};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::ops::{Acquire, ForceRelease, Release, Renew, Rule as _, step};
use crate::store::rules::record_data::{MAX_TOKEN, RecordData};
use crate::time::Moment;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// What a store does. It ignores the condition with the number `ignored`.
fn apply(edit: &Edit<'_>, record: &RecordData, ignored: u8) -> Option<RecordData> {
    let require = |condition, holds: bool| (holds || condition == ignored).then_some(());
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
    if let Some(joiner) = edit.joiner {
        record.token = edit.after.token.max(record.token + joiner.tokens);
        let is_known =
            formers.contains(joiner.owner) || members.iter().any(|line| line.starts_with(joiner.owner));
        require(4, !is_known && record.token <= MAX_TOKEN)?;
        members.push(format!("{} {} {}", joiner.owner, record.token - joiner.tokens + 1, joiner.rest));
        record.granted = edit.after.granted;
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Request {
    Acquire,
    Renew,
    Release,
    ReleaseWithMinHold,
}

/// A request that has read `snapshot` at the time `at`, and has yet to write.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) lease: Lease,
    pub(super) request: Request,
    pub(super) snapshot: RecordData,
    pub(super) at: ClockReading,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Outcome {
    /// It was a compare-and-swap, or nothing was written.
    Other,
    /// An edit has succeeded where a compare-and-swap would have failed.
    Merged,
    /// An edit has done something else than the rules would have.
    Wrong,
}

impl Pending {
    /// Runs the rules, and returns the response as text.
    fn step(&self, record: &mut RecordData) -> String {
        let Self { lease, at, .. } = self;
        match self.request {
            Request::Acquire => format!("{:?}", step(record, Acquire(lease), *at).unwrap().0),
            Request::Renew => format!("{:?}", step(record, Renew(lease), *at).unwrap().0),
            Request::Release => format!("{:?}", step(record, Release(lease, None), *at).unwrap().0),
            Request::ReleaseWithMinHold => {
                format!("{:?}", step(record, Release(lease, Some(SECOND * 2)), *at).unwrap().0)
            }
        }
    }

    pub(super) fn write(&self, record: &mut RecordData, uses_edits: bool, ignored: u8) -> Outcome {
        let mut after = self.snapshot.clone();
        let response = self.step(&mut after);
        if after == self.snapshot && !response.starts_with("Granted") && !response.starts_with("Renewed") {
            return Outcome::Other;
        }
        let edit = Edit::between(&self.snapshot, &after, Some(&self.lease), self.at.now);
        let Some(edit) = edit.filter(|_| uses_edits) else {
            if *record == self.snapshot {
                *record = after;
            }
            return Outcome::Other;
        };
        let Some(edited) = apply(&edit, record, ignored) else { return Outcome::Other };
        let before = std::mem::replace(record, edited);
        if !self.is_allowed(&edit, &before, record) {
            return Outcome::Wrong;
        }
        if before == self.snapshot { Outcome::Other } else { Outcome::Merged }
    }

    /// Whether the rules, run on `before`, give the edit's response and the group in `edited`.
    fn is_allowed(&self, edit: &Edit<'_>, before: &RecordData, edited: &RecordData) -> bool {
        let now = self.at.now;
        // Expired members are pruned by a join, and only those that it has seen.
        let view = |record: &RecordData| {
            let mut group = Group::from_record(record, now)?;
            let expired = group.members.extract_if(.., |member| member.expires <= now);
            group.former_members.extend(expired.filter_map(|member| member.owner).collect::<Vec<_>>());
            group.members.sort_by_key(|member| member.token);
            group.former_members.sort_by_key(|owner| owner.as_uuid().as_u128());
            Some((record.owner, record.token, record.granted, group))
        };
        let mut expected = before.clone();
        if self.lease.mode == Mode::Exclusive {
            // A writer's rejection is known before it bars joins, which is allowed for as long as the group exists.
            crate::store::rules::group::bar_joins_at_lower_ranked_key(
                &mut expected, self.lease.waits, self.at,
            );
            return view(&expected) == view(edited);
        }
        let response = self.step(&mut RecordData {
            token: edited.token - edit.joiner.unwrap_or_default().tokens,
            ..self.snapshot.clone()
        });
        response == self.step(&mut expected) && view(&expected) == view(edited)
    }
}

pub(super) fn at(seconds: u32) -> ClockReading {
    let wall = SECOND * (1_000 + seconds);
    ClockReading { now: Moment::default() + wall, wall }
}

pub(super) fn lease(number: u32, mode: Mode) -> Lease {
    let owner = Owner::from_uuid(Uuid::from_u128(u128::from(number) + 1));
    // The label imitates the next owner's line.
    let holder = Arc::new(Holder::new("a host", number, format!("\n{:032x} 1 2 3 4 5 %s\t", number + 2)));
    let tokens = if number % 4 == 1 { 5 } else { 1 };
    Lease { mode, holder, tokens, waits: SECOND * 5, ..Lease::new("k", owner, SECOND * (2 + number % 3)) }
}

pub(super) const TWO_PERMITS: Mode = Mode::Permits(NonZeroU32::new(2).unwrap());

/// Returns the numbers of merged and of wrong edits.
fn simulate(seed: u64, ignored: u8) -> (usize, usize) {
    let mut state = seed;
    let mut random = |end: u32| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        u32::try_from(state >> 33).unwrap() % end
    };
    let usual = [Mode::Shared, TWO_PERMITS, Mode::Permits(NonZeroU32::new(4).unwrap())][random(3) as usize];
    // Few enough that no former member is forgotten.
    let leases: Vec<_> = (0..14)
        .map(|number| {
            lease(number, [Mode::Exclusive, TWO_PERMITS].get(random(14) as usize).copied().unwrap_or(usual))
        })
        .collect();
    let mut record = RecordData::default();
    let mut seconds = 0;
    let mut pending = Vec::new();
    let mut outcomes = Vec::new();
    for round in 0..150 {
        match random(40) {
            0 | 1 => seconds += 1,
            2 if random(4) == 0 => {
                let token = crate::lease::FencingToken::new(record.token);
                step(&mut record, ForceRelease(&"k".into(), token), at(seconds)).unwrap();
            }
            3..22 => {
                let requests = [Request::Renew, Request::Release, Request::ReleaseWithMinHold];
                let request = requests.get(random(5) as usize).copied().unwrap_or(Request::Acquire);
                let lease = leases[(round / 16 + random(5)) as usize].clone();
                pending.push(Pending { lease, request, snapshot: record.clone(), at: at(seconds) });
            }
            _ if !pending.is_empty() => {
                let index = random(u32::try_from(pending.len()).unwrap()) as usize;
                // Some clients run an earlier release.
                outcomes.push(pending[index].write(&mut record, random(5) > 0, ignored));
                if random(5) > 0 {
                    pending.remove(index);
                }
            }
            _ => {}
        }
    }
    let count = |outcome| outcomes.iter().filter(|found| **found == outcome).count();
    (count(Outcome::Merged), count(Outcome::Wrong))
}

#[test]
fn an_edit_fails_or_equals_a_step_of_the_rules() {
    let seeds = std::env::var("LOCKATTR_SIM_SEEDS").map_or(300, |seeds| seeds.parse().unwrap());
    let mut merged = 0;
    for seed in 0..seeds {
        let counts = simulate(seed, 0);
        assert_eq!(counts.1, 0, "seed {seed}");
        merged += counts.0 as u64;
    }
    assert!(merged > seeds, "{merged}");
}

#[test]
fn every_condition_is_needed() {
    for condition in 1..=5 {
        assert!((0..2_000).any(|seed| simulate(seed, condition).1 > 0), "{condition}");
    }
}

#[test]
fn a_crashed_member_expires_after_the_clock_has_gone_back() {
    let permit = Mode::Permits(NonZeroU32::MIN);
    let mut record = RecordData::default();
    for (number, seconds) in [(0, 3_600), (1, 0), (1, 3)] {
        let lease = lease(number, permit);
        Pending { lease, request: Request::Acquire, snapshot: record.clone(), at: at(seconds) }
            .write(&mut record, true, 0);
    }
    assert!(crate::store::rules::group::is_member(&record, lease(1, permit).owner, at(3).now));
}

#[test]
fn a_join_and_a_release_change_the_members_but_a_renewal_does_not() {
    let mut record = RecordData::default();
    step(&mut record, Acquire(&lease(0, Mode::Shared)), at(0)).unwrap();
    for (request, seconds, changes) in [
        (Request::Acquire, 0, true),
        (Request::Renew, 1, false),
        (Request::Renew, 1, false),
        (Request::Release, 1, true),
    ] {
        let pending =
            Pending { lease: lease(1, Mode::Shared), request, snapshot: record.clone(), at: at(seconds) };
        pending.step(&mut record);
        let edit = Edit::between(&pending.snapshot, &record, Some(&pending.lease), pending.at.now).unwrap();
        assert_eq!(edit.changes_members(), changes, "{request:?}");
    }
    let owners = crate::store::rules::group::owners(&record, at(1).now);
    assert_eq!(
        owners,
        [0, 1].map(|number| lease(number, Mode::Shared).owner),
        "a former member is still known"
    );
}

/// The write makes the store wait for its replicas, which may have missed the first request.
#[test]
fn a_repeated_grant_or_renewal_rewrites_its_own_line() {
    let reader = lease(0, Mode::Shared);
    let mut record = RecordData::default();
    step(&mut record, Acquire(&reader), at(0)).unwrap();
    step(&mut record, Acquire(&lease(1, Mode::Shared)), at(0)).unwrap();
    let line = record.holder.label.lines().nth(1).unwrap();
    for member in [Acquire(&reader).member(), Renew(&reader).member()] {
        let edit = Edit::between(&record, &record, member, at(0).now).unwrap();
        assert_eq!((edit.removed, edit.added), (vec![line], vec![line]));
    }
}

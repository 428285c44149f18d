//! Decides which of a process's steps on one key reads the record, and which wait to be written with it.
//!
//! Invariant: a follower gets a reply, withdraws, or has been taken by a combiner. Only in the last case can it have an effect.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::StoreError;
use crate::lease::Lease;
use crate::rt::sync::Mutex;
use crate::store::rules::ops::{MemberResponse, MemberStep};
use crate::time::Moment;

/// Bounds the time between a read and its write, in which other processes can win the race.
const MAX_FOLLOWERS_PER_WRITE: usize = 255;
/// The fewest followers that make a lane crowded, alone and in proportion to the lanes in use.
const MIN_CROWD: usize = 3;
const LANES_PER_FOLLOWER: usize = 8;

/// A key, and whether the lane is for its renewals. Those have their own, so that they never wait for a join.
type LaneKey = (Arc<str>, bool);

pub(super) struct PendingStep {
    pub(super) kind: MemberStep,
    pub(super) lease: Lease,
    pub(super) arrived: Moment,
}

impl PendingStep {
    fn lane(&self) -> LaneKey {
        (Arc::clone(&self.lease.key), self.kind == MemberStep::Renew)
    }
}

/// A step that waits for its next try.
pub(super) struct Entry {
    pub(super) step: Arc<PendingStep>,
    pub(super) lost_races: usize,
    pub(super) reply: oneshot::Sender<Reply>,
}

pub(super) enum Reply {
    Done(Result<MemberResponse, StoreError>),
    /// The write has lost its race, and the step backs off for this long.
    Conflict(Duration),
    /// The step was not part of a write, and enters its lane again.
    Again,
    /// The step has had no effect, and continues outside its lane.
    Alone,
}

pub(super) enum Role<'a> {
    Combiner(Combiner<'a>, Entry),
    /// The step waits for a reply, and enters its lane again if none has come by this time.
    Follower {
        until: Instant,
    },
}

#[derive(Default)]
struct Lane {
    /// The combiner, and when its try began.
    combiner: Option<(Arc<PendingStep>, Instant)>,
    followers: Vec<Entry>,
}

#[derive(Default)]
pub(crate) struct Lanes(Mutex<HashMap<LaneKey, Lane>>);

impl Lanes {
    /// Makes `entry` its lane's combiner, or else a follower. It combines once its delay has ended at
    /// `resume_at`, if the lane has no combiner or that one's try has taken `max_wait`.
    pub(super) fn enter(&self, entry: Entry, resume_at: Instant, max_wait: Duration) -> Role<'_> {
        let mut lanes = self.0.lock();
        let lane = lanes.entry(entry.step.lane()).or_default();
        let combines_at = lane.combiner.as_ref().map_or(resume_at, |(combiner, since)| {
            // Joins that wait for a slot may replace each other as combiner, which must not delay a leave each time.
            let outranks = combiner.kind == MemberStep::Join && entry.step.kind != MemberStep::Join;
            let waits_from = if outranks { resume_at.min(*since) } else { *since };
            resume_at.max(waits_from + max_wait)
        });
        let now = Instant::now();
        if now < combines_at {
            lane.followers.push(entry);
            return Role::Follower { until: combines_at };
        }
        lane.combiner = Some((Arc::clone(&entry.step), now));
        Role::Combiner(Combiner { lanes: self, step: Arc::clone(&entry.step) }, entry)
    }

    /// Removes a follower. Returns `false` if it has a reply, or is being written.
    pub(super) fn withdraw(&self, step: &Arc<PendingStep>) -> bool {
        self.update(step, |lane| {
            lane.followers.extract_if(.., |entry| Arc::ptr_eq(&entry.step, step)).next().is_some()
        })
    }

    #[cfg(all(test, feature = "testing"))]
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Applies `change` to the lane of `step`, and removes the lane if it is then unused.
    fn update<T: Default>(&self, step: &PendingStep, change: impl FnOnce(&mut Lane) -> T) -> T {
        let mut lanes = self.0.lock();
        let key = step.lane();
        let Some(lane) = lanes.get_mut(&key) else { return T::default() };
        let output = change(lane);
        if lane.combiner.is_none() && lane.followers.is_empty() {
            lanes.remove(&key);
        }
        output
    }
}

/// The role of a lane's combiner for one try. Dropping it lets the followers compete for the next.
pub(super) struct Combiner<'a> {
    lanes: &'a Lanes,
    step: Arc<PendingStep>,
}

impl Combiner<'_> {
    /// Whether a read and one write serve the followers sooner than a batch for each. That write waits for a connection
    /// behind those of all other lanes, so the more lanes there are, the more followers it takes.
    pub(super) fn is_crowded(&self) -> bool {
        let lanes = self.lanes.0.lock();
        let crowd = MIN_CROWD.max(lanes.len() / LANES_PER_FOLLOWER);
        lanes.get(&self.step.lane()).is_some_and(|lane| lane.followers.len() >= crowd)
    }

    pub(super) fn take_followers(&self) -> Vec<Entry> {
        self.lanes.update(&self.step, |lane| {
            lane.followers.drain(..lane.followers.len().min(MAX_FOLLOWERS_PER_WRITE)).collect()
        })
    }
}

impl Drop for Combiner<'_> {
    fn drop(&mut self) {
        let mut followers = self.lanes.update(&self.step, |lane| {
            lane.combiner.take_if(|(step, _)| Arc::ptr_eq(step, &self.step));
            mem::take(&mut lane.followers)
        });
        // The first to wake combines, and a leave has the better slots.
        followers.sort_by_key(|entry| entry.step.kind == MemberStep::Join);
        for entry in followers {
            entry.reply.send(Reply::Again).ok();
        }
    }
}

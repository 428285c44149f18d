//! The histories of a run, merged into one timeline.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::Failure;
use crate::api::Api;
use crate::history::{self, Event, Outcome};
use crate::mode::LockMode;
use crate::monitor;

/// One key of one grant. Times are nanoseconds since boot.
#[derive(Clone, Debug)]
pub(super) struct Grant {
    pub(super) call: CallId,
    pub(super) pid: u32,
    pub(super) key: String,
    pub(super) token: u64,
    /// The client called `is_held` between these two times.
    pub(super) checked_from: u64,
    pub(super) checked_to: u64,
    pub(super) held: bool,
    pub(super) valid_until: u64,
    pub(super) left_at: Option<u64>,
    pub(super) finished: bool,
    pub(super) blocking: bool,
}

/// The index of a client, and the number of its call.
pub(super) type CallId = (usize, u64);

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) client: usize,
    pub(super) pid: u32,
    pub(super) keys: Vec<String>,
    api: String,
    pub(super) mode: LockMode,
    pub(super) requested_at: u64,
    pub(super) acquired_at: Option<u64>,
    pub(super) ended_at: Option<u64>,
    pub(super) outcome: Option<Outcome>,
}

/// The store listed a key as held.
#[derive(Clone, Debug)]
pub(super) struct HeldListing {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) pid: u32,
}

/// The store listed a key as shared, at some time between `from` and `to`.
#[derive(Clone, Debug)]
pub(super) struct SharedListing {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) key: String,
    pub(super) pids: BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Timeline {
    pub(super) grants: Vec<Grant>,
    pub(super) calls: BTreeMap<CallId, Call>,
    pub(super) killed: BTreeMap<u32, (u64, u64)>,
    /// When each process was paused and resumed.
    pub(super) pauses: BTreeMap<u32, Vec<(u64, u64)>>,
    pub(super) held_listings: BTreeMap<(String, u64), HeldListing>,
    pub(super) shared_listings: Vec<SharedListing>,
    pub(super) violations: Vec<String>,
    /// The keys whose leases the store lost in a crash.
    pub(super) forgotten: Vec<String>,
    /// Whether the final pass was granted each key.
    pub(super) final_calls: BTreeMap<String, bool>,
    stalls: Vec<(usize, u64, u64)>,
    /// When each fault of the store or the network began and ended.
    disturbances: Vec<(u64, u64)>,
}

impl Timeline {
    pub(super) fn read(directory: &Path) -> Result<Self, Failure> {
        let mut timeline = Self::default();
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let is_client =
                path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("client-"));
            if is_client && path.extension().is_some_and(|extension| extension == "jsonl") {
                names.push(path);
            }
        }
        names.sort();
        for (client, path) in names.iter().enumerate() {
            timeline.add_client_events(client, history::read(path)?);
        }
        timeline.add_coordinator_events(history::read(&directory.join("coordinator.jsonl"))?);
        timeline.add_coordinator_events(history::read(&monitor::history_path(directory))?);
        Ok(timeline)
    }

    pub(super) fn add_client_events(&mut self, client: usize, events: impl IntoIterator<Item = Event>) {
        let mut pid = 0;
        // A call's grants are consecutive, because no other event comes between them.
        let mut ranges: BTreeMap<u64, std::ops::Range<usize>> = BTreeMap::new();
        for event in events {
            match event {
                Event::Started { pid: own, .. } => pid = own,
                Event::Ask { op, at, keys, way, share } => {
                    let (got, ended, outcome) = (None, None, None);
                    let call = Call {
                        client,
                        pid,
                        keys,
                        api: way,
                        mode: share,
                        requested_at: at,
                        acquired_at: got,
                        ended_at: ended,
                        outcome,
                    };
                    self.calls.insert((client, op), call);
                }
                Event::Got { op, from, to, held, until, tokens } => {
                    let start = self.grants.len();
                    self.grants.extend(tokens.into_iter().map(|(key, token)| Grant {
                        call: (client, op),
                        pid,
                        key,
                        token,
                        checked_from: from,
                        checked_to: to,
                        held,
                        valid_until: until,
                        left_at: None,
                        finished: false,
                        blocking: false,
                    }));
                    ranges.insert(op, start..self.grants.len());
                    if let Some(call) = self.calls.get_mut(&(client, op)) {
                        call.acquired_at = Some(from);
                    }
                }
                Event::Until { op, until } => {
                    for grant in &mut self.grants[ranges.get(&op).cloned().unwrap_or_default()] {
                        grant.valid_until = grant.valid_until.max(until);
                    }
                }
                Event::Left { op, at, finished, blocking } => {
                    for grant in &mut self.grants[ranges.get(&op).cloned().unwrap_or_default()] {
                        (grant.left_at, grant.finished, grant.blocking) = (Some(at), finished, blocking);
                    }
                }
                Event::End { op, at, outcome } => {
                    if let Some(call) = self.calls.get_mut(&(client, op)) {
                        (call.ended_at, call.outcome) = (Some(at), Some(outcome));
                    }
                }
                Event::Stall { from, to } => self.stalls.push((client, from, to)),
                Event::Closed { held, .. } if held > 0 => {
                    self.violations.push(format!("process {pid} held {held} when it was shut down"));
                }
                Event::Wrong { text } => self.violations.push(format!("process {pid}: {text}")),
                _ => {}
            }
        }
    }

    pub(super) fn add_coordinator_events(&mut self, events: impl IntoIterator<Item = Event>) {
        let mut stopped = BTreeMap::new();
        for event in events {
            match event {
                Event::Killed { pid, from, to } => {
                    self.killed.insert(pid, (from, to));
                }
                Event::Stopped { pid, from, .. } => {
                    stopped.insert(pid, from);
                }
                Event::Continued { pid, at } => {
                    if let Some(from) = stopped.remove(&pid) {
                        self.pauses.entry(pid).or_default().push((from, at));
                    }
                }
                Event::Seen { from, to, key, token, pid } => {
                    // The store read the record at some time between `from` and `to`.
                    let seen = self.held_listings.entry((key, token)).or_insert(HeldListing {
                        first: to,
                        last: from,
                        pid,
                    });
                    seen.last = from;
                }
                Event::SeenShared { from, to, key, pids } => {
                    let pids = pids.into_iter().collect();
                    self.shared_listings.push(SharedListing { from, to, key, pids });
                }
                Event::Disturbed { from, to, .. } => self.disturbances.push((from, to)),
                Event::Forgotten { key } => self.forgotten.push(key),
                Event::FinalCall { key, was_granted } => {
                    self.final_calls.insert(key, was_granted);
                }
                Event::Wrong { text } => self.violations.push(text),
                _ => {}
            }
        }
    }

    pub(super) fn grants_by_key(&self) -> BTreeMap<&str, Vec<&Grant>> {
        let mut keys: BTreeMap<&str, Vec<&Grant>> = BTreeMap::new();
        for grant in &self.grants {
            keys.entry(&grant.key).or_default().push(grant);
        }
        keys
    }

    /// The mode in which a grant holds its key.
    pub(super) fn mode_of(&self, grant: &Grant) -> LockMode {
        self.calls[&grant.call].mode
    }

    /// The grants that overlapped others of their key. Each comes with the other grants that had not reached their
    /// `end`, the latest to end last, and with whether its mode is compatible with theirs.
    pub(super) fn overlapping_grants(&self, end: impl Fn(&Grant) -> u64) -> Vec<(&Grant, Vec<&Grant>, bool)> {
        let mut found = Vec::new();
        for mut grants in self.grants_by_key().into_values() {
            grants.sort_by_key(|grant| grant.checked_to);
            let mut others: Vec<&Grant> = Vec::new();
            for grant in grants.into_iter().filter(|grant| grant.held && end(grant) > grant.checked_to) {
                others.retain(|other| end(other) > grant.checked_to);
                if !others.is_empty() {
                    let is_compatible = self
                        .mode_of(grant)
                        .is_compatible_with(others.iter().map(|other| self.mode_of(other)));
                    found.push((grant, others.clone(), is_compatible));
                }
                others.push(grant);
                others.sort_by_key(|grant| end(grant));
            }
        }
        found
    }

    /// The time until which the client certainly considered a grant valid.
    pub(super) fn hold_end(&self, grant: &Grant) -> u64 {
        let killed = self.killed.get(&grant.pid).map_or(u64::MAX, |(from, _)| *from);
        grant.valid_until.min(grant.left_at.unwrap_or(u64::MAX)).min(killed)
    }

    /// Whether the store confirmed a grant's release before its lease could expire. Only a guard reports that.
    pub(super) fn was_released_while_valid(&self, grant: &Grant) -> bool {
        let call = &self.calls[&grant.call];
        call.api == format!("{:?}", Api::Guard)
            && call.outcome == Some(Outcome::Done)
            && call.ended_at.is_some_and(|ended_at| ended_at < grant.valid_until)
    }

    /// Whether one fault of the store or the network covered all of `duration` from `start`.
    pub(super) fn is_disturbed_throughout(&self, start: u64, duration: Duration) -> bool {
        self.disturbances
            .iter()
            .any(|(from, to)| *from < start && Duration::from_nanos(to.saturating_sub(start)) > duration)
    }

    /// The longest time between `start` and `end` without a fault of the store or the network.
    pub(super) fn longest_uptime(&self, start: u64, end: u64) -> Duration {
        let mut longest = 0;
        let mut up_since = start;
        // One thread injects the faults, so they are in order.
        for (from, to) in self.disturbances.iter().filter(|(from, to)| *to > start && *from < end) {
            longest = longest.max(from.saturating_sub(up_since));
            up_since = *to;
        }
        Duration::from_nanos(longest.max(end.saturating_sub(up_since)))
    }

    /// Whether the client stalled for longer than `threshold` during the call.
    pub(super) fn stalled_during(&self, call: &Call, threshold: Duration) -> bool {
        let threshold = u64::try_from(threshold.as_nanos()).unwrap_or(u64::MAX);
        self.stalls.iter().any(|(client, from, to)| {
            *client == call.client
                && to - from > threshold
                && *to > call.requested_at
                && Some(*from) < call.ended_at
        })
    }

    pub(super) fn paused_during(&self, call: &Call) -> bool {
        let stops = self.pauses.get(&call.pid).into_iter().flatten();
        stops.into_iter().any(|(from, to)| *to > call.requested_at && Some(*from) < call.ended_at)
    }
}

impl Grant {
    pub(super) fn describe(&self) -> String {
        let left = self.left_at.map_or("never left".to_owned(), |left| format!("left at {}", left / 1000));
        format!(
            "{} with token {} by process {} (call {}), got at {}, {left}, until {}",
            self.key,
            self.token,
            self.pid,
            self.call.1,
            self.checked_to / 1000,
            self.valid_until / 1000
        )
    }
}

impl Call {
    pub(super) fn describe(&self) -> String {
        let after = |at: Option<u64>| {
            at.map_or("never".to_owned(), |at| format!("+{} ms", (at - self.requested_at) / 1_000_000))
        };
        format!(
            "{} of {} by process {}, asked at {}, got {}, ended {}",
            self.api,
            self.keys.join("+"),
            self.pid,
            self.requested_at / 1000,
            after(self.acquired_at),
            after(self.ended_at)
        )
    }
}

//! The leases of a locker, in one table. Each is there from before its first request until the store has answered its
//! release, so a shutdown sees them all.
//!
//! Invariants: a task begins only under a lease that it has in the table, and never under one that goes back. A lease
//! that is offered to a task and not taken in time goes back. Nothing here sends a request: `engine::renewal` does what is
//! due.

mod stalled;
mod totals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::thread::ThreadId;
use std::time::Duration;

use tokio::sync::Notify;
use uuid::Uuid;

use self::stalled::Release;
use self::totals::Totals;
use super::flow::Rate;
use crate::error::Locked;
use crate::held::validity::Standing;
use crate::held::{Grant, HeldState};
use crate::lease::{Lease, Owner, Turn};
use crate::rt::executor;
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// The next task has this long to take a lease. If it is not being polled, other processes should not have to wait
/// for it.
const PATIENCE: Duration = Duration::from_millis(20);
/// A locker that holds more keys than this spreads their first renewals.
const MANY: usize = 64;

#[derive(Default)]
pub(crate) struct LeaseTable {
    table: Mutex<Table>,
    are_many: AtomicBool,
    /// Notified when a lease is due earlier than any other, and when the locker is gone.
    pub(crate) earlier: Arc<Notify>,
    /// Notified when a lease is not held any more, or has left the table.
    pub(crate) changed: Notify,
}

struct Table {
    of: BTreeMap<Owner, Entry>,
    /// How many were given back.
    settled: u64,
    held: Totals,
    /// The keys that go back, each with its owner.
    going_back: BTreeSet<(Arc<str>, Owner)>,
    /// When to look at which lease, at the latest.
    due: BTreeSet<(Moment, Owner)>,
    /// When the upkeep task wakes by itself. Only what is due before that has to wake it.
    asleep_until: Moment,
}

struct Entry {
    leases: Arc<[Lease]>,
    locked: Locked,
    /// Wakes the task that asks for the lease when the store's queue grants it; `None` if it does not wait.
    wake: Option<Arc<Notify>>,
    /// The thread on which the lease was requested.
    thread: ThreadId,
    stage: Stage,
    release: Release,
    /// Its place in the list of what is due; `NEVER` if it has none.
    due: Moment,
}

/// Which part of the process looks after a lease.
enum Stage {
    /// The task that asks the store for it. The store's queue may grant it at any time.
    Asked,
    /// The same task, which has just been granted it.
    Taken,
    /// Nobody, until then: the task that is to take it has not seen it yet.
    Offered(Box<Offer>, Moment),
    /// The guards of this lock, or the keeper for the rest of its minimum hold.
    Held(Arc<HeldState>),
    /// Its last guard or a background task, which releases it.
    GoingBack,
}

/// A lease that its next task need not ask for.
pub(crate) enum Offer {
    /// The store's queue has granted it, in answer to an earlier request.
    ByStore(Turn),
    /// The task that held it has left it for the next one of this process.
    ByTask(Arc<HeldState>, Grant),
}

/// What has to be done for a lease.
pub(crate) enum Due {
    Look(Arc<HeldState>),
    /// It was not taken in time.
    GiveBack(Locked, Box<Offer>),
}

/// The lease was not taken in time, and goes back.
#[derive(Debug)]
pub(crate) struct Missed;

impl LeaseTable {
    /// A task is about to ask for `leases`.
    pub(crate) fn add(&self, leases: Arc<[Lease]>, locked: Locked, wake: Option<Arc<Notify>>) {
        let (owner, thread) = (leases[0].owner, executor::mark());
        let (stage, release) = (Stage::Asked, Release::Other);
        self.table()
            .of
            .insert(owner, Entry { leases, locked, wake, thread, stage, release, due: Moment::NEVER });
    }

    /// The store's queue has granted a lease at `now`. `Err` returns the grant if this process does not use the lease.
    /// This happens when a request arrives after its task has given up, and puts the owner into the queue once more.
    pub(crate) fn deliver(&self, turn: Turn, now: Moment) -> Result<(), Turn> {
        let mut table = self.table();
        let Some(entry) = table.of.get(&turn.owner) else { return Err(turn) };
        // The task that has the lease already, or the one that gives it back, looks after this grant too.
        if matches!(entry.stage, Stage::Asked) {
            let wake = entry.wake.clone();
            self.offer(&mut table, turn.owner, Offer::ByStore(turn), now);
            drop(table);
            wake.inspect(|wake| wake.notify_one());
        }
        Ok(())
    }

    /// Leaves the lease of `hold`, which has ended, for the next task of this process.
    pub(crate) fn leave_to_next(&self, hold: &Arc<HeldState>, grant: Grant, now: Moment) {
        self.offer(&mut self.table(), hold.owner(), Offer::ByTask(Arc::clone(hold), grant), now);
        self.changed.notify_waiters();
    }

    /// Whether the task that asks for the lease of `owner` need not wait for the answer.
    pub(crate) fn has_news(&self, owner: Owner) -> bool {
        !matches!(self.table().of.get(&owner), Some(Entry { stage: Stage::Asked, .. }))
    }

    /// Takes the lease of `owner`, which the store has granted, and returns what was offered with it. After this it can
    /// only go back if the caller says so.
    pub(crate) fn take(&self, owner: Owner) -> Result<Option<Offer>, Missed> {
        let mut table = self.table();
        let entry = table.of.get_mut(&owner).ok_or(Missed)?;
        match std::mem::replace(&mut entry.stage, Stage::Taken) {
            Stage::Asked | Stage::Taken => Ok(None),
            Stage::Offered(offer, _) => Ok(Some(*offer)),
            elsewhere => {
                entry.stage = elsewhere;
                Err(Missed)
            }
        }
    }

    /// What was offered with the lease of `owner` is of no use, and its task goes on asking.
    pub(crate) fn asks_on(&self, owner: Owner) {
        self.table().put(owner, Stage::Asked);
    }

    /// `hold` begins. It is to be looked at when it is `at`.
    pub(crate) fn hold(&self, hold: &Arc<HeldState>, at: Moment) {
        let mut table = self.table();
        table.put(hold.owner(), Stage::Held(Arc::clone(hold)));
        self.are_many.store(table.held.keys > MANY, Ordering::Relaxed);
        self.plan(&mut table, hold.owner(), at);
    }

    /// Has `hold` looked at when it is `at`, or earlier.
    pub(crate) fn look_at(&self, hold: &HeldState, at: Moment) {
        self.plan(&mut self.table(), hold.owner(), at);
    }

    /// The lease of `owner` goes back: no task may begin under it any more. Returns false if that is so already.
    pub(crate) fn send_back(&self, owner: Owner) -> bool {
        let mut table = self.table();
        let was_here = table.of.get(&owner).is_some_and(|entry| !matches!(entry.stage, Stage::GoingBack));
        table.put(owner, Stage::GoingBack);
        drop(table);
        self.changed.notify_waiters();
        was_here
    }

    /// How many leases were given back.
    pub(crate) fn settled(&self) -> u64 {
        self.table().settled
    }

    /// The owners whose leases of `key` go back.
    pub(crate) fn going_back(&self, key: &Arc<str>) -> Vec<Owner> {
        let first = (Arc::clone(key), Owner::from_uuid(Uuid::nil()));
        let table = self.table();
        let of_key = table.going_back.range(first..).take_while(|(other, _)| other == key);
        of_key.map(|(_, owner)| *owner).collect()
    }

    /// Whether the lease of one of these owners is still here.
    pub(crate) fn has_any(&self, owners: &[Owner]) -> bool {
        let table = self.table();
        owners.iter().any(|owner| table.of.contains_key(owner))
    }

    /// The task that asked for the lease of `owner` has gone. Returns whether there is something to give back: if the
    /// store `may_hold` something for it, or if its queue has granted the lease meanwhile.
    pub(crate) fn give_up(&self, owner: Owner, may_hold: bool) -> bool {
        let mut table = self.table();
        let was_offered = matches!(table.of.get(&owner), Some(Entry { stage: Stage::Offered(..), .. }));
        if may_hold || was_offered {
            table.put(owner, Stage::GoingBack);
        } else {
            table.remove(owner);
        }
        self.changed.notify_waiters();
        may_hold || was_offered
    }

    /// The store has answered a release of `owner`. Returns whether that is the first answer.
    pub(crate) fn settle(&self, owner: Owner) -> bool {
        let mut table = self.table();
        let was_here = table.remove(owner);
        table.settled += u64::from(was_here);
        drop(table);
        self.changed.notify_waiters();
        was_here
    }

    /// The locks that are held, in the order in which they were taken.
    pub(crate) fn held(&self) -> Vec<Arc<HeldState>> {
        let mut held: Vec<_> = self.table().of.values().filter_map(|entry| entry.hold().cloned()).collect();
        // The guard of a lost lock may still be there.
        held.retain(|hold| hold.standing() == Standing::Held);
        held.sort_by_key(|hold| hold.entered());
        held
    }

    /// Whether a lease is on its way back to the store.
    pub(crate) fn are_going_back(&self) -> bool {
        !self.table().going_back.is_empty()
    }

    /// How many leases are held, and how many others there are.
    pub(crate) fn count(&self) -> (usize, usize) {
        let table = self.table();
        (table.held.locks, table.of.len() - table.held.locks)
    }

    /// How many keys are held, and the rate at which they need renewals.
    pub(crate) fn load(&self) -> (usize, Rate) {
        let table = self.table();
        (table.held.keys, table.held.demand)
    }

    /// Whether many keys were held after the latest acquisition.
    pub(crate) fn are_many(&self) -> bool {
        self.are_many.load(Ordering::Relaxed)
    }

    /// What has to be done at `now`, and when to look again.
    pub(crate) fn take_due(&self, now: Moment) -> (Vec<Due>, Moment) {
        let mut table = self.table();
        let Table { of, going_back, due, asleep_until, .. } = &mut *table;
        let mut todo = Vec::new();
        while let Some((at, owner)) = due.first().copied()
            && at <= now
        {
            due.pop_first();
            let Some(entry) = of.get_mut(&owner) else { continue };
            entry.due = Moment::NEVER;
            match std::mem::replace(&mut entry.stage, Stage::GoingBack) {
                Stage::Offered(offer, until) if until <= now => {
                    going_back.extend(entry.keys_going_back());
                    todo.push(Due::GiveBack(entry.locked.clone(), offer));
                    continue;
                }
                Stage::Offered(offer, until) => {
                    // Its place in the list was from an earlier stage.
                    due.insert((until, owner));
                    (entry.stage, entry.due) = (Stage::Offered(offer, until), until);
                }
                Stage::Held(hold) => {
                    todo.push(Due::Look(Arc::clone(&hold)));
                    entry.stage = Stage::Held(hold);
                }
                other => entry.stage = other,
            }
        }
        *asleep_until = due.first().map_or(Moment::NEVER, |(at, _)| *at);
        (todo, *asleep_until)
    }

    fn offer(&self, table: &mut Table, owner: Owner, offer: Offer, now: Moment) {
        let until = now + PATIENCE;
        table.put(owner, Stage::Offered(Box::new(offer), until));
        self.plan(table, owner, until);
    }

    fn plan(&self, table: &mut Table, owner: Owner, at: Moment) {
        let Table { of, due, asleep_until, .. } = table;
        // If it is looked at earlier anyway, that is when its next look is planned.
        if let Some(entry) = of.get_mut(&owner).filter(|entry| at < entry.due) {
            due.remove(&(entry.due, owner));
            due.insert((at, owner));
            entry.due = at;
            if at < *asleep_until {
                self.earlier.notify_one();
            }
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }
}

impl Table {
    fn put(&mut self, owner: Owner, stage: Stage) {
        if let Some(entry) = self.of.get_mut(&owner) {
            self.held.remove(entry);
            for key in entry.keys_going_back() {
                self.going_back.remove(&key);
            }
            entry.set_stage(stage);
            self.held.add(entry);
            self.going_back.extend(entry.keys_going_back());
        }
    }

    fn remove(&mut self, owner: Owner) -> bool {
        let Some(gone) = self.of.remove(&owner) else { return false };
        self.held.remove(&gone);
        for key in gone.keys_going_back() {
            self.going_back.remove(&key);
        }
        self.due.remove(&(gone.due, owner));
        true
    }
}

impl Entry {
    /// Its keys if it goes back, and none otherwise.
    fn keys_going_back(&self) -> impl Iterator<Item = (Arc<str>, Owner)> {
        let leases = if matches!(self.stage, Stage::GoingBack) { &*self.leases } else { &[] };
        leases.iter().map(|lease| (Arc::clone(&lease.key), lease.owner))
    }

    fn hold(&self) -> Option<&Arc<HeldState>> {
        match &self.stage {
            Stage::Held(hold) => Some(hold),
            _ => None,
        }
    }
}

impl Default for Table {
    fn default() -> Self {
        Self {
            of: BTreeMap::new(),
            settled: 0,
            held: Totals::default(),
            going_back: BTreeSet::new(),
            due: BTreeSet::new(),
            asleep_until: Moment::NEVER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leases_that_go_back_are_named_and_the_others_cost_nothing() {
        let leases = LeaseTable::default();
        let add = |key: &str| {
            let lease = Lease::new(key, Owner::random(), PATIENCE);
            let owner = lease.owner;
            leases.add([lease].into(), Locked::plain(key), None);
            owner
        };
        let owners: Vec<_> = (0..50_000).map(|_| add("k")).collect();
        add("j");
        leases.send_back(add("l"));
        let key = Arc::from("k");
        // Through all leases each time, this would take minutes.
        for _ in 0..50_000 {
            assert!(leases.going_back(&key).is_empty());
        }
        leases.send_back(owners[7]);
        assert_eq!(leases.going_back(&key), [owners[7]]);
        leases.settle(owners[7]);
        assert!(leases.going_back(&key).is_empty() && leases.table().going_back.len() == 1);
    }
}

//! Uses every kind of lock while a permission is missing, and checks the keys once it has returned.

use std::future::ready;
use std::time::Duration;

use futures_util::future::join_all;
use lockattr::lease::{Record, RecordState, RunOutcome};
use lockattr::{Held, LockBuilder, LockError, Locker};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use uuid::Uuid;

use super::ledger::Ledger;
use super::{Effect, Logins, When};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
const HOUR: Duration = Duration::from_secs(3600);
/// Outlasts the denial, so that a retried release still finds its lease.
const LEASE: Duration = Duration::from_secs(40);
/// The denial outlasts this one.
const SHORT_LEASE: Duration = Duration::from_secs(4);
/// Time enough for a lease to expire.
const WAIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Exclusive,
    TwoKeys,
    Permit,
    Reader,
    MinHold,
    OncePer,
    Job { reruns: bool, succeeds: bool },
}

const LOCKS: [Kind; 4] = [Kind::Exclusive, Kind::TwoKeys, Kind::Permit, Kind::Reader];
const JOBS: [Kind; 6] = [
    Kind::MinHold,
    Kind::OncePer,
    Kind::Job { reruns: false, succeeds: true },
    Kind::Job { reruns: false, succeeds: false },
    Kind::Job { reruns: true, succeeds: true },
    Kind::Job { reruns: true, succeeds: false },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Holding,
    Denied,
    Restored,
}

struct Workload {
    /// Keeps the keys apart from those of earlier denials.
    id: String,
    admin: Locker,
    ledger: Ledger,
    phase: watch::Sender<Phase>,
}

/// Returns the faults that it has found.
pub(super) async fn play(
    logins: &Logins,
    when: When,
    effect: Effect,
    deny: &impl AsyncFn(bool),
) -> Vec<String> {
    let workload = Workload {
        id: Uuid::new_v4().simple().to_string(),
        admin: Locker::connect(&logins.admin).await.unwrap(),
        ledger: Ledger::default(),
        phase: watch::Sender::new(Phase::Holding),
    };
    // A store may update an old record with another permission than it creates a new one.
    for kind in LOCKS {
        workload.request(&workload.admin, "used", kind).run(async |_| ()).await.unwrap();
    }

    if when == When::BeforeConnecting {
        deny(true).await;
    }
    let (user, rival) = tokio::join!(Locker::connect(&logins.user), Locker::connect(&logins.user));
    let lockers = workload.ledger.note(user).zip(workload.ledger.note(rival));

    if let Some((user, rival)) = &lockers {
        Box::pin(workload.contend(user, rival, when, deny)).await;
        Box::pin(workload.check_keys()).await;
        workload.check_recovery(user).await;
    } else {
        assert_eq!(when, When::BeforeConnecting, "the documented permissions do not suffice to connect");
        deny(false).await;
        workload.check_recovery(&Locker::connect_with_retry(&logins.user, WAIT).await.unwrap()).await;
    }
    workload.ledger.into_faults(when, effect)
}

impl Workload {
    fn key(&self, group: &str, kind: Kind) -> String {
        format!("{}:{group}:{}", self.id, format!("{kind:?}").replace(['{', '}', ' '], ""))
    }

    fn request(&self, locker: &Locker, group: &str, kind: Kind) -> LockBuilder {
        let key = self.key(group, kind);
        let lock = locker.lock(&key);
        let request = match kind {
            Kind::Exclusive => lock,
            Kind::TwoKeys => locker.lock_many([key.clone(), format!("{key}:other")]),
            Kind::Permit => lock.permits(2),
            Kind::Reader => lock.read(true),
            Kind::MinHold => lock.min_hold(HOUR),
            Kind::OncePer => lock.once_per(YEAR),
            Kind::Job { reruns, .. } => lock.once_per(YEAR).record_outcome(true).rerun_failed(reruns),
        };
        request.expires(if group == "short" { SHORT_LEASE } else { LEASE })
    }

    /// Makes a call whose body runs until `end`.
    async fn call(&self, locker: &Locker, group: &str, kind: Kind, wait: Duration, end: impl Future) {
        let key = self.key(group, kind);
        let room = match kind {
            Kind::Permit => 2,
            Kind::Reader => usize::MAX,
            _ => 1,
        };
        let body = async |held: Held| {
            let _inside = self.ledger.enter(&key, room);
            self.check_grant(&key, &held).await;
            end.await;
            if matches!(kind, Kind::Job { succeeds: false, .. }) { Err("it fails") } else { Ok(()) }
        };
        self.ledger.note(self.request(locker, group, kind).wait(wait).run_fallible(body).await);
    }

    /// Whoever comes next would hold the key beside a grant that the store has not recorded.
    async fn check_grant(&self, key: &str, held: &Held) {
        let record = self.admin.inspect(key).await.unwrap();
        if record.is_none_or(|record| Some(record.token) < held.token_of(key)) {
            self.ledger.fault(format!("{key}: the store has not recorded the grant"));
        }
    }

    async fn reached(&self, phase: Phase) {
        self.phase.subscribe().wait_for(|now| *now >= phase).await.unwrap();
    }

    /// Holds a key until `end`, while a user and the administrator wait for it.
    async fn hold(&self, [user, rival]: [&Locker; 2], group: &str, kind: Kind, end: Phase) {
        let key = self.key(group, kind);
        let has_ended = Notify::new();
        let holder = async {
            self.call(user, group, kind, WAIT, self.reached(end)).await;
            has_ended.notify_one();
        };
        let rivals = async {
            tokio::select! {
                () = self.ledger.wait_for_run(&key) => {}
                () = has_ended.notified() => {}
            }
            let work = || sleep(Duration::from_millis(200));
            join_all([rival, &self.admin].map(|locker| self.call(locker, group, kind, WAIT, work()))).await;
        };

        if LOCKS.contains(&kind) {
            tokio::join!(holder, rivals);
        } else {
            holder.await;
        }
    }

    async fn contend(&self, user: &Locker, rival: &Locker, when: When, deny: &impl AsyncFn(bool)) {
        let kinds = || LOCKS.into_iter().chain(JOBS);
        // These are released during the denial, and the short leases need renewals throughout.
        let released = join_all(kinds().map(|kind| self.hold([user, rival], "held", kind, Phase::Denied)));
        let renewed = join_all(LOCKS.map(|kind| self.hold([user, rival], "short", kind, Phase::Restored)));

        let denial = async {
            if when == When::WhileHeld {
                self.wait_for_holders().await;
                deny(true).await;
            }
            let end = Instant::now() + SHORT_LEASE + Duration::from_secs(1);
            self.phase.send_replace(Phase::Denied);

            let new = kinds().map(|kind| ("new", kind));
            let calls = new.chain(LOCKS.map(|kind| ("used", kind)));
            join_all(calls.map(|(group, kind)| self.call(user, group, kind, Duration::ZERO, ready(()))))
                .await;
            self.use_the_rest(user).await;

            sleep_until(end).await;
            deny(false).await;
            self.phase.send_replace(Phase::Restored);
        };
        tokio::join!(released, renewed, denial);
    }

    /// Waits until every key is held, and the store has queued the waiters, if it shows them.
    async fn wait_for_holders(&self) {
        let held = LOCKS.into_iter().chain(JOBS).map(|kind| self.key("held", kind));
        for key in held.chain(LOCKS.map(|kind| self.key("short", kind))) {
            assert!(timeout(WAIT, self.ledger.wait_for_run(&key)).await.is_ok(), "{key} was never granted");
        }

        let record = self.admin.inspect(&self.key("held", Kind::Exclusive)).await.unwrap().unwrap();
        let queued = async {
            while self.admin.waiters(&record).await.unwrap().is_some_and(|waiters| waiters.count < 2) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        // Some stores list only those who have waited for a while.
        timeout(Duration::from_secs(2), queued).await.ok();
    }

    /// The requests whose errors `run_fallible` does not return, or that it does not send.
    async fn use_the_rest(&self, user: &Locker) {
        if let Some(guard) = self.ledger.note(self.request(user, "guard", Kind::MinHold).acquire().await) {
            self.ledger.note(guard.release().await);
        }
        self.ledger.note(user.list(&self.id, None, 100).await);
    }

    async fn check_keys(&self) {
        let locks =
            ["held", "short", "new", "used"].into_iter().flat_map(|group| LOCKS.map(|kind| (group, kind)));
        let become_free = locks.map(async |(group, kind)| {
            let key = self.key(group, kind);
            if let Err(error) = self.admin.lock(&key).wait(WAIT).run(async |_| ()).await {
                self.ledger.fault(format!("{key} is stuck: {error}"));
            }
        });
        join_all(become_free).await;

        let jobs = ["held", "new"].into_iter().flat_map(|group| JOBS.map(|kind| (group, kind)));
        join_all(jobs.map(|(group, kind)| self.check_job(group, kind))).await;

        if let Err(error) = self.admin.list(&self.id, None, 100).await {
            self.ledger.fault(format!("the keys cannot be listed: {error}"));
        }
    }

    async fn check_job(&self, group: &str, kind: Kind) {
        let key = self.key(group, kind);
        let has_run = self.ledger.has_run(&key);

        // A release that was denied is retried in the background.
        let end = Instant::now() + WAIT;
        let record = loop {
            match self.admin.inspect(&key).await.unwrap() {
                Some(Record { state: RecordState::Held { .. }, .. }) if Instant::now() < end => {}
                record => break record,
            }
            sleep(Duration::from_millis(100)).await;
        };

        if let Kind::Job { succeeds, .. } = kind {
            let outcome = record.and_then(|record| record.last_run).map(|run| run.outcome);
            let is_true = match (has_run, succeeds) {
                (true, true) => outcome == Some(RunOutcome::Succeeded),
                (true, false) => outcome == Some(RunOutcome::Failed),
                (false, _) => outcome != Some(RunOutcome::Succeeded),
            };
            if !is_true {
                self.ledger.fault(format!("{key} shows as {outcome:?}; it has run: {has_run}"));
            }
        }

        let is_due = !has_run || kind == Kind::Job { reruns: true, succeeds: false };
        let wait = if is_due { WAIT } else { Duration::ZERO };
        match self
            .request(&self.admin, group, kind)
            .wait(wait)
            .run_fallible(async |_| Ok::<_, &str>(()))
            .await
        {
            Ok(_) if !is_due => self.ledger.fault(format!("{key} has run twice")),
            Err(error) if is_due || !error.is_done() => self.ledger.fault(format!("{key}: {error}")),
            _ => {}
        }
    }

    /// Some servers take a moment to apply a permission.
    async fn check_recovery(&self, user: &Locker) {
        let end = Instant::now() + WAIT;
        let call = async || -> Result<(), LockError> {
            self.request(user, "after", Kind::Exclusive).wait(WAIT).run(async |_| ()).await
        };
        while let Err(error) = call().await {
            if Instant::now() > end {
                return self.ledger.fault(format!("the locker does not recover: {error}"));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}

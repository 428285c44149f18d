//! Sends a request under one fault, and checks what it has left.

use std::time::Duration;

use futures_util::future::join_all;
use lockattr::lease::{Record, RecordState};
use lockattr::store::custom::{Acquired, Moment, Released, Renewed, Store, Waiting, Wake, Watch};
use lockattr::store::{RedisStore, StoreError};
use lockattr_runtime::store::StoreExt as _;

use super::cases::{Case, Request};
use super::proxy;
use crate::stores::common::{TTL, wait_for_wake};
use crate::stores::redis::server::Server;

pub(super) const KEYS: [&str; 4] = ["lockattr:a", "lockattr:b", "lockattr:c", "lockattr:d"];

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// The command at this position fails, counted from 1.
    Nth(i64),
    Denied(&'static str),
    /// Memory is full, on a server that may also lack `PEXPIRE`. Only a grant may fail.
    FullMemory {
        has_pexpire: bool,
    },
}

pub(super) struct Rig {
    pub(super) server: Server,
    policy: &'static str,
    evicts: bool,
    /// Meets no fault.
    admin: RedisStore,
    /// Receives the queue grants.
    watch: Watch,
    pub(super) store: RedisStore,
}

impl Rig {
    pub(super) async fn start(policy: &'static str) -> Self {
        let server = Server::start_with_port(&["--maxmemory", "100mb", "--maxmemory-policy", policy]);
        server.execute(&["ACL", "SETUSER", "app", "on", ">hunter2", "~*", "&*", "+@all"]);
        let proxy = proxy::start(server.port());
        let store = RedisStore::connect(&format!("redis://app:hunter2@{proxy}")).await.unwrap();

        let admin = server.store().await;
        let mut watch = admin.watch().unwrap();
        wait_for_wake(&mut watch, &Wake::Missed).await;
        Self { server, policy, evicts: policy != "noeviction", admin, watch, store }
    }

    /// Returns whether the response is the one that a request gets when it is applied.
    async fn send(&self, store: &RedisStore, request: &Request) -> Result<bool, StoreError> {
        let token = async || self.admin.inspect(KEYS[0]).await.unwrap().unwrap().token;
        Ok(match request {
            Request::Acquire(leases) => {
                matches!(store.acquire_many(leases).await?, Acquired::Granted { .. })
            }
            Request::Rejected(leases) => {
                !matches!(store.acquire_many(leases).await?, Acquired::Granted { .. })
            }
            Request::AcquireEach(leases) => {
                let responses = join_all(leases.iter().map(|lease| store.acquire_one(lease))).await;
                let responses = responses.into_iter().collect::<Result<Vec<_>, _>>()?;
                responses.iter().all(|response| matches!(response, Acquired::Granted { .. }))
            }
            Request::Wait { lease, listens } => {
                let waiting = Waiting::new(self.watch.number(), Moment::now(), TTL);
                let response = store.join(lease, waiting).await?;
                if !listens {
                    let queue: String = self.server.query(&["HGET", KEYS[0], "queue"]);
                    self.server.execute(&["HSET", KEYS[0], "queue", &queue.replace(":turn:", ":gone:")]);
                }
                matches!(response, Acquired::Taken { .. })
            }
            Request::GiveUp(lease) => {
                let waiting = Waiting::new(self.watch.number(), Moment::now(), Duration::ZERO);
                matches!(store.join(lease, waiting).await?, Acquired::Taken { .. })
            }
            Request::Renew(lease) => store.renew(lease).await? != Renewed::Lost,
            Request::Release(leases, min_hold) => {
                store.release_many(leases, *min_hold).await? == Released::Released
            }
            Request::ReleaseEach(leases, min_hold) => {
                let responses =
                    join_all(leases.iter().map(|lease| store.release_one(lease, *min_hold))).await;
                let responses = responses.into_iter().collect::<Result<Vec<_>, _>>()?;
                responses.iter().all(|response| *response == Released::Released)
            }
            Request::Break => store.force_release(KEYS[0], token().await).await.map(|_| true)?,
            Request::Pause(time) => store.pause(KEYS[0], *time).await.map(|_| true)?,
            Request::Reopen => store.reopen(KEYS[0], token().await).await.map(|_| true)?,
            Request::Collect => store.collect(Duration::ZERO, KEYS.len()).await.map(|_| true)?,
            Request::Expire => {
                let granted: String = self.server.query(&["HGET", KEYS[0], "granted"]);
                self.server.query::<u8>(&["HSET", KEYS[0], "expires", &granted]) == 0
            }
            Request::Age => self.server.query::<u8>(&["EXPIRE", KEYS[0], "30"]) == 1,
        })
    }

    /// The record of each key. Panics if one cannot be read.
    pub(super) async fn records(&self, context: &str) -> Vec<Option<Record>> {
        let records = join_all(KEYS.map(|key| self.admin.inspect(key))).await;
        records
            .into_iter()
            .map(|record| record.unwrap_or_else(|error| panic!("{context}: {error:?}")))
            .collect()
    }

    /// Returns whether the fault came into play.
    pub(super) async fn check(&self, case: &Case, fault: Fault) -> bool {
        let context = &format!("{}, {fault:?}", case.name);
        self.server.execute(&["FLUSHALL"]);
        for request in &case.before {
            assert!(self.send(&self.admin, request).await.unwrap(), "{context}: {request:?}");
        }
        let before = self.records(context).await;

        self.inject(fault);
        let response = self.send(&self.store, &case.request).await;
        let has_struck = self.heal(fault);

        // The record is valid, and shows nothing that has not happened.
        for (before, after) in before.iter().zip(self.records(context).await) {
            let state = describe(after.as_ref());
            let is_unchanged = state == describe(before.as_ref());
            assert!(is_unchanged || case.ends.contains(&&*state), "{context}: {state}");

            // Somebody may still rely on the old record.
            if let Some(record) =
                after.filter(|after| before.as_ref().is_some_and(|it| it.token == after.token))
                && is_unchanged
            {
                self.assert_protected(&record, context);
            }
        }
        self.assert_queue_grants_are_recorded(context);
        match response {
            Ok(is_applied) => {
                assert!(is_applied, "{context}: an unexpected response");
                self.assert_ended(case, has_struck, context).await;
            }
            Err(error) => {
                let is_grant = matches!(case.request, Request::Acquire(_) | Request::AcquireEach(_));
                let must_work = match fault {
                    // `PEXPIRE` is how a collection removes a record.
                    Fault::FullMemory { has_pexpire } if matches!(case.request, Request::Collect) => {
                        has_pexpire
                    }
                    Fault::FullMemory { .. } => !is_grant,
                    _ => !has_struck,
                };
                assert!(!must_work, "{context}: {error:?}");
            }
        }

        for _ in 0..2 {
            self.send(&self.store, &case.request)
                .await
                .unwrap_or_else(|error| panic!("{context}: {error:?}"));
            self.assert_ended(case, has_struck, &format!("{context}, repeated")).await;
        }
        has_struck
    }

    fn inject(&self, fault: Fault) {
        match fault {
            Fault::Nth(position) => self.server.execute(&["SET", proxy::COUNTDOWN, &position.to_string()]),
            Fault::Denied(command) => self.server.execute(&["ACL", "SETUSER", "app", &format!("-{command}")]),
            Fault::FullMemory { has_pexpire } => {
                self.server.execute(&[
                    "ACL",
                    "SETUSER",
                    "app",
                    if has_pexpire { "+pexpire" } else { "-pexpire" },
                ]);
                // The store has read the policy when it connected. Evicting would remove the free records.
                self.server.execute(&["CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1"])
            }
        };
    }

    /// Returns whether the fault has made a command fail.
    fn heal(&self, fault: Fault) -> bool {
        self.server.execute(&["CONFIG", "SET", "maxmemory", "100mb", "maxmemory-policy", self.policy]);
        self.server.execute(&["ACL", "SETUSER", "app", "+@all"]);

        let countdown: Option<i64> = self.server.query(&["GETDEL", proxy::COUNTDOWN]);
        let denials: Vec<redis::Value> = self.server.query(&["ACL", "LOG"]);
        self.server.execute(&["ACL", "LOG", "RESET"]);
        match fault {
            Fault::Nth(_) => countdown <= Some(0),
            Fault::Denied(_) | Fault::FullMemory { .. } => !denials.is_empty(),
        }
    }

    /// The server must neither expire nor evict a record that keeps others out.
    fn assert_protected(&self, record: &Record, context: &str) {
        let key_ttl: i64 = self.server.query(&["TTL", &record.key]);
        let is_safe =
            |needed: Duration| key_ttl == -1 || !self.evicts && key_ttl.unsigned_abs() >= needed.as_secs();
        let needed = remaining(record).max(record.window_remaining);
        assert!(needed.is_none_or(is_safe), "{context}: a key TTL of {key_ttl} s for {needed:?}");
    }

    fn assert_queue_grants_are_recorded(&self, context: &str) {
        let messages: Vec<String> = self.server.query(&["LRANGE", proxy::MESSAGES, "0", "-1"]);
        for grant in messages.iter().filter(|message| message.starts_with("t ")) {
            let owner: String = self.server.query(&["HGET", KEYS[0], "owner"]);
            assert!(grant.contains(&owner), "{context}: a waiter was told of a grant that is not recorded");
        }
    }

    async fn assert_ended(&self, case: &Case, has_struck: bool, context: &str) {
        let ends = if has_struck { case.ends } else { &case.ends[..1] };
        let records = self.records(context).await;
        assert!(records[0].is_some(), "{context}: no record");

        for record in records.iter().flatten() {
            let state = describe(Some(record));
            assert!(ends.contains(&&*state), "{context}: {state}");
            self.assert_protected(record, context);
        }
    }
}

pub(super) fn remaining(record: &Record) -> Option<Duration> {
    match record.state {
        RecordState::Held { remaining, .. }
        | RecordState::Shared { remaining, .. }
        | RecordState::Kept { remaining } => Some(remaining),
        _ => None,
    }
}

fn describe(record: Option<&Record>) -> String {
    let Some(record) = record else { return "absent".to_owned() };
    let state = match &record.state {
        _ if record.is_paused => "paused".to_owned(),
        RecordState::Held { .. } => "held".to_owned(),
        RecordState::Shared { holders, .. } => format!("shared by {}", holders.len()),
        RecordState::Kept { .. } => "kept".to_owned(),
        _ => "free".to_owned(),
    };
    match record.last_run.as_ref().filter(|run| run.records_outcome) {
        Some(run) => format!("{state}, {:?}", run.outcome),
        None => state,
    }
}

//! A script is no transaction. Whichever of its commands fails, it must leave a valid record, announce nothing false,
//! and be safe to repeat.
//!
//! Each case runs once for every command that it sends, with that one failing, and once for every command that an ACL
//! can deny.

mod cases;
mod proxy;

use std::time::Duration;

use futures_util::future::join_all;
use lockattr::Moment;
use lockattr::lease::{Acquired, AcquiredMany, Record, RecordState, Released, Renewed, Waiting};
use lockattr::store::{RedisStore, Store, StoreError, Wake, Watch};

use self::cases::{Case, HOUR, Request};
use super::server::{Server, lease};
use crate::stores::common::{TTL, error_cause, must_acquire, wait_for_wake};
use crate::support::WarningCounter;

const KEYS: [&str; 4] = ["lockattr:a", "lockattr:b", "lockattr:c", "lockattr:d"];
const COMMANDS: [&str; 9] =
    ["time", "hmget", "hgetall", "hset", "hdel", "persist", "pexpire", "publish", "pubsub"];

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The command at this position fails, counted from 1.
    Nth(i64),
    Denied(&'static str),
}

struct Rig {
    server: Server,
    evicts: bool,
    /// Meets no fault.
    admin: RedisStore,
    /// Receives the queue grants.
    watch: Watch,
    store: RedisStore,
}

impl Rig {
    async fn start(policy: &str) -> Self {
        let server = Server::start_with_port(&["--maxmemory", "100mb", "--maxmemory-policy", policy]);
        server.execute(&["ACL", "SETUSER", "app", "on", ">hunter2", "~*", "&*", "+@all"]);
        let proxy = proxy::start(server.port());
        let store = RedisStore::connect(&format!("redis://app:hunter2@{proxy}")).await.unwrap();

        let admin = server.store().await;
        let mut watch = admin.watch().unwrap();
        wait_for_wake(&mut watch, &Wake::Missed).await;
        Self { server, evicts: policy != "noeviction", admin, watch, store }
    }

    /// Returns whether the response is the one that a request gets when it is applied.
    async fn send(&self, store: &RedisStore, request: &Request) -> Result<bool, StoreError> {
        let token = async || self.admin.inspect(KEYS[0]).await.unwrap().unwrap().token;
        Ok(match request {
            Request::Acquire(leases) => {
                matches!(store.acquire_many(leases).await?, AcquiredMany::Granted { .. })
            }
            Request::AcquireEach(leases) => {
                let responses = join_all(leases.iter().map(|lease| store.acquire(lease))).await;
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
            Request::Renew(lease) => store.renew(lease).await? != Renewed::Lost,
            Request::Release(leases, min_hold) => {
                store.release_many(leases, *min_hold).await?.iter().all(|it| *it == Released::Released)
            }
            Request::ReleaseEach(leases, min_hold) => {
                let responses = join_all(leases.iter().map(|lease| store.release(lease, *min_hold))).await;
                let responses = responses.into_iter().collect::<Result<Vec<_>, _>>()?;
                responses.iter().all(|response| *response == Released::Released)
            }
            Request::Break => store.force_release(KEYS[0], token().await).await.map(|_| true)?,
            Request::Pause(time) => store.pause(KEYS[0], *time).await.map(|_| true)?,
            Request::Reopen => store.reopen(KEYS[0], token().await).await.map(|_| true)?,
            Request::Expire => {
                let granted: String = self.server.query(&["HGET", KEYS[0], "granted"]);
                self.server.query::<u8>(&["HSET", KEYS[0], "expires", &granted]) == 0
            }
            Request::Age => self.server.query::<u8>(&["EXPIRE", KEYS[0], "30"]) == 1,
        })
    }

    /// The record of each key. Panics if one cannot be read.
    async fn records(&self, context: &str) -> Vec<Option<Record>> {
        let records = join_all(KEYS.map(|key| self.admin.inspect(key))).await;
        records
            .into_iter()
            .map(|record| record.unwrap_or_else(|error| panic!("{context}: {error:?}")))
            .collect()
    }

    /// Returns whether the fault came into play.
    async fn check(&self, case: &Case, fault: Fault) -> bool {
        let context = &format!("{}, {fault:?}", case.name);
        self.server.execute(&["FLUSHALL"]);
        for request in &case.before {
            assert!(self.send(&self.admin, request).await.unwrap(), "{context}: {request:?}");
        }
        let before = self.records(context).await;

        match fault {
            Fault::Nth(position) => self.server.execute(&["SET", proxy::COUNTDOWN, &position.to_string()]),
            Fault::Denied(command) => self.server.execute(&["ACL", "SETUSER", "app", &format!("-{command}")]),
        };
        let response = self.send(&self.store, &case.request).await;
        let has_struck =
            self.server.query::<Option<i64>>(&["GETDEL", proxy::COUNTDOWN]).is_none_or(|left| left <= 0);
        self.server.execute(&["ACL", "SETUSER", "app", "+@all"]);

        // The record is valid, and shows nothing that has not happened.
        for (before, after) in before.iter().zip(self.records(context).await) {
            let state = describe(after.as_ref());
            assert!(state == describe(before.as_ref()) || case.ends.contains(&&*state), "{context}: {state}");
        }
        self.assert_queue_grants_are_recorded(context);
        match response {
            Ok(is_applied) => {
                assert!(is_applied, "{context}: an unexpected response");
                self.assert_ended(case, has_struck, context).await;
            }
            Err(error) => assert!(has_struck, "{context}: {error:?}"),
        }

        for _ in 0..2 {
            self.send(&self.store, &case.request)
                .await
                .unwrap_or_else(|error| panic!("{context}: {error:?}"));
            self.assert_ended(case, has_struck, &format!("{context}, repeated")).await;
        }
        has_struck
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

            // The server must neither expire nor evict a record that keeps others out.
            let key_ttl: i64 = self.server.query(&["TTL", &record.key]);
            let is_safe = |needed: Duration| {
                key_ttl == -1 || !self.evicts && key_ttl.unsigned_abs() >= needed.as_secs()
            };
            let needed = remaining(record).max(record.window_remaining);
            assert!(needed.is_none_or(is_safe), "{context}: a key TTL of {key_ttl} s for {needed:?}");
        }
    }
}

fn remaining(record: &Record) -> Option<Duration> {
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

async fn fail_each_command(cases: &[Case]) {
    for policy in ["noeviction", "volatile-lru"] {
        let rig = Rig::start(policy).await;
        for case in cases {
            let mut position = 1;
            while rig.check(case, Fault::Nth(position)).await {
                position += 1;
            }
            assert!(position > 2, "{}: the proxy has made no command fail", case.name);

            for command in COMMANDS {
                rig.check(case, Fault::Denied(command)).await;
            }
        }
    }
}

#[tokio::test]
async fn exclusive_locks() {
    fail_each_command(&cases::locks()).await;
}

#[tokio::test]
async fn shared_keys() {
    fail_each_command(&cases::shared_keys()).await;
}

#[tokio::test]
async fn jobs() {
    fail_each_command(&cases::jobs()).await;
}

#[tokio::test]
async fn a_minimum_hold_keeps_others_out_although_its_release_fails() {
    for command in ["hdel", "pexpire"] {
        let rig = Rig::start("noeviction").await;
        let pair = [lease("a"), lease("b")];
        rig.store.acquire_many(&pair).await.unwrap();

        rig.server.execute(&["ACL", "SETUSER", "app", &format!("-{command}")]);
        rig.store.release_many(&pair, Some(HOUR)).await.unwrap_err();

        for record in &rig.records(command).await[..2] {
            assert!(remaining(record.as_ref().unwrap()) > Some(TTL), "{command}: {record:?}");
        }
    }
}

#[tokio::test]
async fn a_server_without_pexpire_works_if_it_needs_none_to_grant() {
    let hardened = |policy| {
        Server::start(&[
            "--maxmemory", "100mb", "--maxmemory-policy", policy, "--rename-command", "PEXPIRE", "",
        ])
    };
    let warnings = WarningCounter::default();
    let _listening = tracing::subscriber::set_default(warnings.clone());

    let server = hardened("volatile-lru");
    let store = server.store().await;
    for _ in 0..3 {
        let job = lease("job");
        must_acquire(&store, &job).await;
        assert_eq!(store.release(&job, None).await.unwrap(), Released::Released);
    }
    assert_eq!(warnings.count(), 1, "its records stay forever");

    let server = hardened("noeviction");
    let error = server.store().await.acquire(&lease("job")).await.unwrap_err();
    assert!(error_cause(&error).contains("lacks the command `PEXPIRE`"), "{error:?}");
}

#[tokio::test]
async fn the_documented_repair_frees_only_a_broken_key() {
    let page = include_str!("../../../../../docs/upgrading.md");
    let script = page.split_once("EVAL \"").unwrap().1.split_once('"').unwrap().0;
    let server = Server::start(&[]);
    let store = server.store().await;
    for key in ["a", "b"] {
        must_acquire(&store, &lease(key)).await;
    }
    // As 0.1.14 left it when the last member's release failed.
    server.execute(&["HSET", KEYS[0], "expires", ""]);
    store.inspect(KEYS[0]).await.unwrap_err();

    let repaired = KEYS.map(|key| server.query::<u8>(&["EVAL", script, "1", key]));
    assert_eq!(repaired, [1, 0, 0, 0]);
    must_acquire(&store, &lease("a")).await;
    assert!(matches!(store.acquire(&lease("b")).await, Ok(Acquired::Taken { .. })));
    assert_eq!(store.inspect(KEYS[2]).await.unwrap(), None);
}

//! A script is no transaction. Whichever of its commands fails, it must leave a valid record, announce nothing false,
//! and be safe to repeat.
//!
//! Each case runs once for every command that it sends, with that one failing, and once for every command that an ACL
//! can deny. It also runs with full memory.

mod cases;
mod proxy;
mod rig;

use lockattr::lease::Mode;
use lockattr::store::custom::{Acquired, Released, Renewed, Store};
use lockattr_runtime::store::StoreExt as _;

use self::cases::{Case, HOUR};
use self::rig::{Fault, KEYS, Rig, remaining};
use super::server::{Server, lease};
use crate::stores::common::{TTL, error_cause, must_acquire};
use crate::support::WarningCounter;

const COMMANDS: [&str; 9] =
    ["time", "hmget", "hgetall", "hset", "hdel", "persist", "pexpire", "publish", "pubsub"];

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
            for has_pexpire in [true, false] {
                rig.check(case, Fault::FullMemory { has_pexpire }).await;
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
    for command in ["hdel", "persist"] {
        let rig = Rig::start("volatile-lru").await;
        let pair = [lease("a"), lease("b")];
        rig.store.acquire_many(&pair).await.unwrap();

        rig.server.execute(&["ACL", "SETUSER", "app", &format!("-{command}")]);
        rig.store.release_many(&pair, Some(HOUR)).await.unwrap_err();

        for record in &rig.records(command).await[..2] {
            assert!(remaining(record.as_ref().unwrap()) > Some(TTL), "{command}: {record:?}");
        }
    }
}

fn start_without(command: &str, policy: &str) -> Server {
    Server::start(&["--maxmemory", "100mb", "--maxmemory-policy", policy, "--rename-command", command, ""])
}

#[tokio::test]
async fn a_server_without_pexpire_works_and_warns_once() {
    let warnings = WarningCounter::default();
    let _listening = tracing::subscriber::set_default(warnings.clone());

    for policy in ["noeviction", "volatile-lru"] {
        let server = start_without("PEXPIRE", policy);
        let store = server.store().await;
        for mode in [Mode::Exclusive, Mode::Shared, Mode::Shared] {
            let mut job = lease("job");
            job.mode = mode;
            must_acquire(&store, &job).await;
            assert!(matches!(store.renew(&job).await, Ok(Renewed::Renewed { .. })));
            assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
        }
        assert_eq!(warnings.count(), 1, "its records stay forever");
    }
}

#[tokio::test]
async fn a_disabled_command_is_named() {
    let server = start_without("PERSIST", "volatile-lru");
    let error = server.store().await.acquire_one(&lease("job")).await.unwrap_err();
    assert!(error_cause(&error).contains("lacks the command `PERSIST`"), "{error:?}");
}

#[tokio::test]
async fn the_documented_repair_frees_only_a_broken_key() {
    let page = include_str!("../../../../../docs/reference/stores/redis.md");
    let script = page.split_once("EVAL \"").unwrap().1.split_once('"').unwrap().0;
    let server = Server::start(&[]);
    let store = server.store().await;
    for key in ["a", "b"] {
        must_acquire(&store, &lease(key)).await;
    }
    // The damage that the manual describes.
    server.execute(&["HSET", KEYS[0], "expires", ""]);
    store.inspect(KEYS[0]).await.unwrap_err();

    let repaired = KEYS.map(|key| server.query::<u8>(&["EVAL", script, "1", key]));
    assert_eq!(repaired, [1, 0, 0, 0]);
    must_acquire(&store, &lease("a")).await;
    assert!(matches!(store.acquire_one(&lease("b")).await, Ok(Acquired::Taken { .. })));
    assert_eq!(store.inspect(KEYS[2]).await.unwrap(), None);
}

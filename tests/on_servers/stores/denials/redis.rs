//! The ACL of the store's page, and settings that reject writes.

use std::thread;

use super::{Effect, Logins, When, workload};
use crate::servers::{self, redis::Redis};
use crate::stores::redis::access::MIN_PERMISSIONS;
use crate::stores::redis::cluster;
use crate::stores::redis::server::Server;

const WRITES: [&str; 5] = ["hset", "hdel", "persist", "pexpire", "maxmemory"];

/// The commands that an administrator sends to deny something, and to restore it.
struct Row {
    deny: String,
    restore: String,
    effect: Effect,
}

fn acl(deny: &str, restore: &str, effect: Effect) -> Row {
    Row { deny: format!("ACL SETUSER app {deny}"), restore: format!("ACL SETUSER app {restore}"), effect }
}

fn rows(policy: &str) -> Vec<Row> {
    let mut rows = vec![
        acl("resetchannels", "&lockattr:*", Effect::None),
        acl("resetkeys %R~lockattr:*", "~lockattr:*", Effect::Names("lacks a permission")),
    ];

    for permission in MIN_PERMISSIONS {
        // Each message lists the whole ACL, so only a quoted name counts.
        let effect = match (&permission[1..], policy) {
            ("ping" | "hello" | "info" | "publish" | "subscribe" | "pubsub|numsub" | "pexpire", _)
            | ("persist", "noeviction") => Effect::None,
            ("select", _) => Effect::Names("`+select`"),
            (name @ ("eval" | "evalsha" | "scan"), _) => Effect::Names(format!("'{name}'").leak()),
            (name, _) => Effect::Names(format!("`{name}`").leak()),
        };
        rows.push(acl(&permission.replace('+', "-"), permission, effect));
    }

    // These errors are retryable.
    for setting in ["maxmemory", "min-replicas-to-write"] {
        let usual = if setting == "maxmemory" { "100mb" } else { "0" };
        let set = |value| format!("CONFIG SET {setting} {value}");
        rows.push(Row { deny: set("1"), restore: set(usual), effect: Effect::None });
    }
    rows
}

fn create_user(server: &Server, more: &[&str]) {
    let user = ["ACL", "SETUSER", "app", "on", ">hunter2", "~lockattr:*", "resetchannels", "&lockattr:*"];
    server.execute(&[&user[..], &MIN_PERMISSIONS, more].concat());
}

fn logins(server: &Server, scheme: &str, rest: &str) -> Logins {
    let location = format!("127.0.0.1:{}{rest}", server.port());
    Logins { user: format!("{scheme}://app:hunter2@{location}"), admin: format!("{scheme}://{location}") }
}

async fn play(server: &Server, logins: &Logins, row: &Row, when: When) -> Vec<String> {
    let deny = async |is_denied| {
        let command = if is_denied { &row.deny } else { &row.restore };
        server.execute(&command.split(' ').collect::<Vec<_>>());
        // Otherwise the administrator's scripts would spare the user every `EVAL`.
        server.execute(&["SCRIPT", "FLUSH"]);
    };
    let faults = workload::play(logins, when, row.effect, &deny).await;
    faults.iter().map(|fault| format!("{}: {fault}", row.deny)).collect()
}

/// The rows mostly wait, so they run side by side, each on a dedicated server.
fn play_all(when: When) {
    #[tokio::main(flavor = "current_thread")]
    async fn play_alone(policy: &str, row: &Row, when: When) -> Vec<String> {
        let server = Server::start_with_port(&["--maxmemory", "100mb", "--maxmemory-policy", policy]);
        create_user(&server, &[]);

        let faults = play(&server, &logins(&server, "redis", "/1"), row, when).await;
        faults.iter().map(|fault| format!("{policy}, {fault}")).collect()
    }

    let mut threads = Vec::new();
    for policy in ["noeviction", "volatile-lru"] {
        // The policy changes only how the scripts write.
        let affects_writes = |row: &Row| WRITES.iter().any(|word| row.deny.contains(word));
        for row in rows(policy).into_iter().filter(|row| policy == "noeviction" || affects_writes(row)) {
            threads.push(thread::spawn(move || play_alone(policy, &row, when)));
        }
    }

    let faults: Vec<_> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn each_permission_before_connecting() {
    play_all(When::BeforeConnecting);
}

#[test]
fn each_permission_while_held() {
    play_all(When::WhileHeld);
}

#[tokio::test]
async fn the_permission_for_replicas() {
    let server = Server::start_with_port(&[]);
    let _replica = servers::Server::start(Redis::replica_of(server.port())).unwrap();
    create_user(&server, &["+wait"]);

    let row = acl("-wait", "+wait", Effect::Names("`+wait`"));
    for when in [When::BeforeConnecting, When::WhileHeld] {
        assert_eq!(play(&server, &logins(&server, "redis", "?replicas=1"), &row, when).await, [""; 0]);
    }
}

#[tokio::test]
async fn the_permission_for_a_cluster() {
    let (server, _) = cluster::node().await;
    create_user(&server, &["+cluster|slots", "+asking"]);

    let row = acl("-cluster|slots", "+cluster|slots", Effect::Names("cluster|slots"));
    for when in [When::BeforeConnecting, When::WhileHeld] {
        assert_eq!(play(&server, &logins(&server, "redis+cluster", ""), &row, when).await, [""; 0]);
    }
}

/// The control: the same checks must fail on a server that forgets its locks.
#[tokio::test]
async fn a_server_that_loses_its_data_fails_the_checks() {
    let server = Server::start_with_port(&[]);
    create_user(&server, &[]);

    let row = Row { deny: "FLUSHALL".to_owned(), restore: "FLUSHALL".to_owned(), effect: Effect::None };
    let faults = play(&server, &logins(&server, "redis", ""), &row, When::WhileHeld).await.join("\n");
    for expected in ["too many holders", "has run twice", "shows as None"] {
        assert!(faults.contains(expected), "{faults}");
    }
}

//! Locks do not depend on the settings that a server or a pool has for new sessions.

use std::time::SystemTime;

use lockattr::store::MySqlStore;
use lockattr::store::custom::{Acquired, Lease, Released, Renewed, Store};
use lockattr_runtime::store::StoreExt as _;

use super::server::Server;
use crate::servers::mariadb::is_mysql;
use crate::stores::common::{self, TTL, lease, must_acquire};

/// Each of these could break a lock: grants in an open or read-only transaction, a frozen clock, reordered assignments,
/// truncated values.
const HOSTILE_SETTINGS: [&str; 6] = [
    "autocommit=0",
    "init-connect=set autocommit = 0, timestamp = 1000000000; set session transaction read only; start transaction",
    "sql-mode=ANSI,NO_BACKSLASH_ESCAPES,HIGH_NOT_PRECEDENCE,PIPES_AS_CONCAT",
    "default-time-zone=+05:30",
    "character-set-server=ucs2",
    "innodb-flush-log-at-trx-commit=0",
];

#[tokio::test]
async fn locks_work_under_hostile_server_settings() {
    let mut settings = HOSTILE_SETTINGS.map(str::to_owned);
    if !is_mysql() {
        settings[2] += ",SIMULTANEOUS_ASSIGNMENT";
    }
    let server = Server::start(&settings.each_ref().map(String::as_str));
    server.store().await;

    // The server skips `init-connect` for the superuser, so the test needs another user.
    server
        .execute(
            "create user ann identified by 'hunter2'; grant select, insert, update, delete on app.* to ann",
        )
        .await;
    let url = server.url_as("ann", "hunter2");
    let (one, other) = (MySqlStore::connect(&url).await.unwrap(), MySqlStore::connect(&url).await.unwrap());

    let job = lease("job");
    let token = must_acquire(&one, &job).await;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_micros();
    let micros = u128::from(token.get());
    assert!(micros <= now && micros > now - 10_000_000, "{micros} is not the time, {now}");
    assert!(matches!(other.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));

    let longer = Lease::new("job", job.owner, TTL * 2);
    let Renewed::Renewed { remaining } = one.renew(&longer).await.unwrap() else { panic!("the key is held") };
    assert!(remaining > TTL && remaining <= TTL * 2, "{remaining:?}");

    // A shorter lease changes nothing, and the remaining time is still not mistaken for a step of the clock.
    one.renew(&job).await.unwrap();
    let Acquired::Taken { remaining, .. } = other.acquire_one(&lease("job")).await.unwrap() else {
        panic!("the key is held")
    };
    assert!(remaining > TTL, "{remaining:?}");

    assert_eq!(other.release_one(&job, None).await.unwrap(), Released::Released);
    assert_eq!(one.release_one(&job, None).await.unwrap(), Released::AlreadyReleased);
    assert!(matches!(one.acquire_one(&lease("job")).await, Ok(Acquired::Granted { .. })));
}

#[tokio::test]
async fn a_batch_leaves_no_transaction_open() {
    let server = Server::start(&["completion-type=CHAIN", "innodb-flush-log-at-trx-commit=0"]);
    let store = server.store().await;
    let burst = (0..200).map(|n| {
        let store = store.clone();
        async move { must_acquire(&store, &lease(&format!("burst:{n}"))).await }
    });
    burst.collect::<tokio::task::JoinSet<_>>().join_all().await;
    let begun = "show global status where variable_name = 'Com_begin' and value > 0";
    assert_eq!(server.execute(begun).await.len(), 1, "no batch has started a transaction");
    must_acquire(&store, &lease("alone")).await;
    assert_eq!(server.execute("select 1 from lockattr_lock where owner is not null").await.len(), 201);
    assert!(server.execute("select 1 from information_schema.innodb_trx").await.is_empty());
}

#[tokio::test]
async fn contention_on_one_key_works_at_every_isolation_level() {
    let server = Server::start(&["innodb-flush-log-at-trx-commit=0"]);
    server.store().await;
    for isolation in ["serializable", "repeatable read", "read committed", "read uncommitted"] {
        server.execute(&format!("set global transaction isolation level {isolation}")).await;
        let open = async || MySqlStore::connect(&server.url()).await.unwrap();
        common::contend_for_one_key([open().await, open().await, open().await, open().await]).await;
    }
}

#[tokio::test]
async fn fresh_keys_have_one_winner_each_under_every_isolation() {
    let server = Server::start(&["innodb-flush-log-at-trx-commit=0"]);
    server.store().await;
    for isolation in ["serializable", "repeatable read", "read committed"] {
        server
            .execute(&format!(
                "set global transaction isolation level {isolation}; delete from lockattr_lock"
            ))
            .await;

        let mut tasks = Vec::new();
        for _ in 0..6 {
            let store = MySqlStore::connect(&server.url()).await.unwrap();
            tasks.push(tokio::spawn(async move {
                let mut granted = 0;
                for key in 0..60 {
                    // A task that comes in reverse order meets the others in the gaps between keys.
                    for key in [format!("up{key:03}"), format!("down{:03}", 60 - key)] {
                        match store.acquire_one(&lease(&key)).await.unwrap() {
                            Acquired::Granted { .. } => granted += 1,
                            Acquired::Taken { .. } => {}
                            other => panic!("{other:?}"),
                        }
                    }
                }
                granted
            }));
        }

        let mut granted = 0;
        for task in tasks {
            granted += task.await.unwrap();
        }
        assert_eq!(granted, 120, "{isolation}");
    }
}

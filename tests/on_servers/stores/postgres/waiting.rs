//! Waiters poll in arrival order, and leave the server's connections and sessions to the application.

use std::time::Duration;

use lockattr::store::{PostgresStore, StoreError};
use lockattr::{Guard, LockError, Locker};
use sqlx::Row as _;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::server::Server;
use crate::servers;
use crate::servers::postgres::{PgBouncer, Postgres};
use crate::stores::common::{TTL, eventually};

/// Far below `TTL`, for which a lease that nobody releases would block the key.
const GRANT_TIMEOUT: Duration = Duration::from_secs(20);
const WAITLIST_ENTRIES: &str =
    "lockattr_lock, unnest(string_to_array(label, ' ')) place where lock_key like '_waitlist:%'";

async fn start() -> Server {
    let server = Server::start(&["fsync=off"]);
    server.store().await;
    server
}

async fn count(server: &Server, rows: &str) -> i64 {
    server.execute(&format!("select count(*) from {rows}")).await[0].get(0)
}

async fn wait_for_count(server: &Server, rows: &str, expected: i64) {
    eventually(async || match count(server, rows).await {
        found if found == expected => Ok(()),
        found => Err(StoreError::refused(format!("{found} rows in {rows}"))),
    })
    .await;
}

async fn locker(url: &str) -> Locker {
    Locker::new(PostgresStore::connect(url).await.unwrap())
}

async fn hold(url: &str) -> Guard {
    locker(url).await.lock("k").acquire().await.unwrap()
}

async fn spawn_waiter(url: &str) -> JoinHandle<Result<Guard, LockError>> {
    tokio::spawn(locker(url).await.lock("k").wait(TTL).acquire())
}

async fn wait_for_grant(waiter: JoinHandle<Result<Guard, LockError>>) -> Guard {
    timeout(GRANT_TIMEOUT, waiter).await.unwrap().unwrap().unwrap()
}

#[tokio::test]
async fn waiters_are_served_in_order_without_session_state() {
    let server = start().await;
    let pooler = servers::Server::start(PgBouncer::new(server.0.endpoint.address())).unwrap();
    for url in [server.url(), pooler.url()] {
        let mut guard = hold(&url).await;
        let mut waiters = Vec::new();
        for entries in 1..=3 {
            waiters.push(spawn_waiter(&url).await);
            wait_for_count(&server, WAITLIST_ENTRIES, entries).await;
        }
        assert_eq!(server.count_listeners().await, 0, "{url}");
        assert_eq!(count(&server, "pg_locks where locktype = 'advisory'").await, 0, "{url}");
        for waiter in waiters {
            let token = guard.token();
            guard.release().await.unwrap();
            // A waiter that had overtaken this one would keep the key.
            guard = wait_for_grant(waiter).await;
            assert!(guard.token() > token);
        }
        guard.release().await.unwrap();
        wait_for_count(&server, WAITLIST_ENTRIES, 0).await;
    }
    assert_eq!(count(&server, "lockattr_lock").await, 2, "the key and its waitlist");
}

/// Each way in which an old hold can end is noticed long before the waiter next reads the list.
#[tokio::test]
async fn a_waiter_behind_an_old_hold_only_asks_whether_it_lasts() {
    let server = start().await;
    let last_queries = "pg_stat_activity where application_name = 'waiter' and query like '%select from %'";
    for end in ["owner = null, expires_at = null", "expires_at = now()"] {
        server.execute("delete from lockattr_lock").await;
        let guard = locker(&server.url()).await.lock("k").expires(TTL * 10).acquire().await.unwrap();
        server.execute("update lockattr_lock set granted_at = granted_at - interval '2 minutes'").await;
        let waiter = spawn_waiter(&format!("{}&application_name=waiter", server.url())).await;
        wait_for_count(&server, last_queries, 1).await;
        server.execute(&format!("update lockattr_lock set {end} where owner is not null")).await;
        let next = timeout(GRANT_TIMEOUT * 3 / 4, waiter).await.expect(end).unwrap().unwrap();
        assert!(next.token() > guard.token());
        next.release().await.unwrap();
        wait_for_count(&server, last_queries, 0).await;
    }
}

#[tokio::test]
async fn a_waiting_process_needs_only_one_connection() {
    const WAITERS: i64 = 12;
    let server = start().await;
    let _guard = hold(&server.url()).await;
    let mut waiters = Vec::new();
    for entries in 1..=WAITERS {
        waiters.push(spawn_waiter(&format!("{}&application_name=waiter", server.url())).await);
        wait_for_count(&server, WAITLIST_ENTRIES, entries).await;
    }
    let connections = count(&server, "pg_stat_activity where application_name = 'waiter'").await;
    // A request that stalls for a second, as on a busy machine, leaves a second connection.
    assert!((WAITERS..WAITERS * 3 / 2).contains(&connections), "{connections}");
}

#[tokio::test]
async fn a_notification_grants_nothing() {
    let server = start().await;
    let url = format!("{}&lockattr_notify=true", server.url());
    let guard = hold(&url).await;
    let waiter = spawn_waiter(&url).await;
    wait_for_count(&server, "pg_stat_activity where query like 'LISTEN %'", 1).await;
    for _ in 0..20 {
        server.execute("select pg_notify('lockattr:' || tableoid, lock_key) from lockattr_lock").await;
    }
    assert!(!waiter.is_finished());
    guard.release().await.unwrap();
    drop(wait_for_grant(waiter).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_that_are_cancelled_or_time_out_leave_nothing_held() {
    let server = start().await;
    let mut processes = JoinSet::new();
    for process in 0..4 {
        let locker = locker(&server.url()).await;
        processes.spawn(async move {
            for round in 0..40 {
                let limit = Duration::from_millis(1 + (round * 7 + process * 3) % 40);
                let call =
                    |wait| locker.lock("k").wait(wait).run(async |_| sleep(Duration::from_millis(3)).await);
                match round % 3 {
                    0 => drop(timeout(limit, call(TTL)).await),
                    1 => assert!(call(limit).await.err().is_none_or(|error| error.is_busy())),
                    _ => call(GRANT_TIMEOUT).await.unwrap(),
                }
            }
            assert!(locker.shutdown(GRANT_TIMEOUT).await.is_empty());
        });
    }
    processes.join_all().await;
    wait_for_count(&server, "lockattr_lock where owner is not null", 0).await;
}

#[tokio::test]
async fn a_waiter_gets_the_key_only_once_the_synchronous_standby_has_the_release() {
    let server = start().await;
    let standby = servers::Server::start(Postgres::standby_of(server.url())).unwrap();
    server.execute("alter system set synchronous_standby_names = '*'").await;
    server.execute("select pg_reload_conf()").await;
    wait_for_count(&server, "pg_stat_replication where sync_state = 'sync'", 1).await;
    let guard = hold(&server.url()).await;
    let waiter = spawn_waiter(&server.url()).await;
    wait_for_count(&server, WAITLIST_ENTRIES, 1).await;
    standby.pause().unwrap();
    drop(guard);
    wait_for_count(&server, "(select from pg_stat_activity where wait_event = 'SyncRep' limit 1) one", 1)
        .await;
    sleep(Duration::from_millis(300)).await;
    assert!(!waiter.is_finished());
    standby.resume().unwrap();
    drop(wait_for_grant(waiter).await);
}

/// The old primary stays up, so the waiter's connection to it keeps working.
#[tokio::test]
async fn a_waiter_follows_a_switchover() {
    let old = start().await;
    let new = Server(servers::Server::start(Postgres::standby_of(old.url())).unwrap());
    let hosts = format!("{},{}", old.0.endpoint.address(), new.0.endpoint.address());
    let url = format!("postgres://postgres@{hosts}/postgres?sslmode=disable");
    let guard = hold(&url).await;
    let waiter = spawn_waiter(&url).await;
    wait_for_count(&new, WAITLIST_ENTRIES, 1).await;
    new.execute("select pg_promote()").await;
    old.execute("alter system set default_transaction_read_only = on").await;
    old.execute("select pg_reload_conf()").await;
    wait_for_count(&old, "pg_settings where name = 'default_transaction_read_only' and setting = 'on'", 1)
        .await;
    drop(guard);
    let guard = wait_for_grant(waiter).await;
    let held = format!("lockattr_lock where owner is not null and token = {}", guard.token());
    assert_eq!(count(&new, &held).await, 1);
}

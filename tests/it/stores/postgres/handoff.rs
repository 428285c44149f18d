//! A release grants the key to the next waiter. A trigger records each such grant.

use std::pin::Pin;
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

/// Far below `TTL`, for which a lease that was handed to nobody would block the key.
const PATIENCE: Duration = Duration::from_secs(20);
const OFFERS: &str = "lockattr_lock where lock_key like '_waitlist:%:%' and window_until > clock_timestamp()";
const SESSIONS: &str = "pg_locks where locktype = 'advisory' and mode = 'ExclusiveLock'";

async fn start() -> Server {
    let server = Server::start(&["fsync=off"]);
    server.store().await;
    server
        .tell(
            "create table handoffs (label text); \
             create function record() returns trigger language plpgsql security definer as \
             $$ begin insert into handoffs values (new.label); return new; end $$; \
             create trigger record after update on lockattr_lock for each row \
             when (old.owner <> new.owner) execute function record()",
        )
        .await;
    server
}

async fn count(server: &Server, rows: &str) -> i64 {
    server.tell(&format!("select count(*) from {rows}")).await[0].get(0)
}

async fn until(server: &Server, rows: &str, expected: i64) {
    eventually(async || match count(server, rows).await {
        found if found == expected => Ok(()),
        found => Err(StoreError::refused(format!("{found} rows in {rows}"))),
    })
    .await;
}

async fn handoffs(server: &Server) -> Vec<String> {
    server.tell("select label from handoffs").await.iter().map(|row| row.get(0)).collect()
}

async fn locker(url: &str) -> Locker {
    Locker::new(PostgresStore::connect(url).await.unwrap())
}

async fn hold(url: &str) -> Guard {
    locker(url).await.lock("k").acquire().await.unwrap()
}

async fn wait(url: &str, label: &str) -> JoinHandle<Result<Guard, LockError>> {
    tokio::spawn(locker(url).await.lock("k").label(label).wait(TTL).acquire())
}

async fn granted(waiter: JoinHandle<Result<Guard, LockError>>) -> Guard {
    timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap()
}

/// A waiter that is no longer polled once it has made its offer.
async fn stalled(server: &Server) -> Pin<Box<impl Future<Output = Result<Guard, LockError>> + use<>>> {
    let mut waiter = Box::pin(locker(&server.url()).await.lock("k").label("stalled").wait(TTL).acquire());
    tokio::select! {
        _ = &mut waiter => panic!("the key is held"),
        () = until(server, OFFERS, 1) => waiter,
    }
}

#[tokio::test]
async fn waiters_are_handed_the_key_in_order_over_one_extra_connection_each() {
    let server = start().await;
    let holder = locker(&server.url()).await;
    let mut guard = holder.lock("k").wait(TTL).acquire().await.unwrap();
    let mut waiters = Vec::new();
    for (label, offers) in ["a", "b'\\ é", "c"].into_iter().zip(1..) {
        waiters.push(wait(&server.url(), label).await);
        until(&server, OFFERS, offers).await;
    }
    assert_eq!(count(&server, SESSIONS).await, 3, "the holder has not had to wait");
    for waiter in waiters {
        let token = guard.token();
        guard.release().await.unwrap();
        guard = granted(waiter).await;
        assert!(guard.token() > token);
        assert_eq!(holder.inspect("k").await.unwrap().unwrap().token, guard.token());
        assert!(holder.lock("k").try_acquire().await.unwrap().is_none());
    }
    guard.release().await.unwrap();
    assert_eq!(handoffs(&server).await, ["a", "b'\\ é", "c"]);
    assert!(holder.lock("k").try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn a_pooler_and_an_opt_out_leave_no_session_state() {
    let server = start().await;
    let pooler = servers::Server::start(PgBouncer { server: server.0.place.address() }).unwrap();
    for url in [pooler.url(), format!("{}&lockattr_notify=false", server.url())] {
        let guard = hold(&url).await;
        let waiter = wait(&url, "polls").await;
        until(&server, "lockattr_lock where lock_key like '_waitlist:%' and label <> ''", 1).await;
        sleep(Duration::from_millis(500)).await;
        assert_eq!((count(&server, SESSIONS).await, count(&server, OFFERS).await), (0, 0), "{url}");
        assert_eq!(server.listeners().await, 0, "{url}");
        guard.release().await.unwrap();
        granted(waiter).await.release().await.unwrap();
    }
    assert!(handoffs(&server).await.is_empty());
}

#[tokio::test]
async fn only_a_plain_exclusive_waiter_is_handed_the_key() {
    let server = start().await;
    let other = locker(&server.url()).await;
    for request in [
        other.lock("k").read(true),
        other.lock("k").permits(2),
        other.lock("k").once_per(Duration::from_millis(1)),
        other.lock("k").renew(false),
        other.lock_many(["k", "l"]),
    ] {
        let guard = hold(&server.url()).await;
        let waiter = tokio::spawn(request.wait(TTL).acquire());
        sleep(Duration::from_millis(300)).await;
        guard.release().await.unwrap();
        granted(waiter).await.release().await.unwrap();
    }
    assert!(handoffs(&server).await.is_empty());
}

#[tokio::test]
async fn a_waiter_whose_session_has_ended_is_skipped() {
    let server = start().await;
    let guard = hold(&server.url()).await;
    let _dead = stalled(&server).await;
    server.tell(&format!("select pg_terminate_backend(pid) from {SESSIONS}")).await;
    let next = wait(&server.url(), "next").await;
    until(&server, &format!("{OFFERS} and label = 'next'"), 1).await;
    guard.release().await.unwrap();
    drop(granted(next).await);
    assert_eq!(handoffs(&server).await, ["next"]);
}

#[tokio::test]
async fn a_waiter_that_was_not_heard_from_is_not_handed_the_key() {
    let server = start().await;
    let guard = hold(&server.url()).await;
    let _frozen = stalled(&server).await;
    until(&server, OFFERS, 0).await;
    let next = wait(&server.url(), "next").await;
    guard.release().await.unwrap();
    drop(granted(next).await);
    assert!(!handoffs(&server).await.contains(&"stalled".to_owned()));
}

#[tokio::test]
async fn a_lease_that_its_task_does_not_take_goes_to_the_next() {
    let server = start().await;
    let guard = hold(&server.url()).await;
    let next = locker(&server.url()).await;
    let _stalled = stalled(&server).await;
    guard.release().await.unwrap();
    drop(next.lock("k").wait(PATIENCE).acquire().await.unwrap());
    assert_eq!(handoffs(&server).await[0], "stalled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_are_cancelled_or_time_out_during_a_handoff_leave_nothing_held() {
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
                    _ => call(PATIENCE).await.unwrap(),
                }
            }
            assert!(locker.shutdown(PATIENCE).await.is_empty());
        });
    }
    processes.join_all().await;
    assert!(!handoffs(&server).await.is_empty());
    until(&server, "lockattr_lock where owner is not null", 0).await;
}

#[tokio::test]
async fn a_waiter_offers_again_after_its_session_was_lost() {
    let server = start().await;
    let guard = hold(&server.url()).await;
    let waiter = wait(&server.url(), "waiter").await;
    until(&server, OFFERS, 1).await;
    let old: String = server.tell(&format!("select substr(host, 17, 16) from {OFFERS}")).await[0].get(0);
    server.tell(&format!("select pg_terminate_backend(pid) from {SESSIONS}")).await;
    until(&server, &format!("{OFFERS} and substr(host, 17, 16) <> '{old}'"), 1).await;
    guard.release().await.unwrap();
    drop(granted(waiter).await);
    assert_eq!(handoffs(&server).await, ["waiter"]);
}

#[tokio::test]
async fn a_pinned_key_is_handed_off_after_its_transaction() {
    let server = start().await;
    let (store, pool) = (server.store().await, server.pool().await);
    let guard = Locker::new(store.clone()).lock("k").acquire().await.unwrap();
    let waiter = wait(&server.url(), "waiter").await;
    until(&server, OFFERS, 1).await;
    let mut transaction = pool.begin().await.unwrap();
    let pin = sqlx::AssertSqlSafe(store.pin_statement(&guard.held()).unwrap());
    sqlx::raw_sql(pin).execute(&mut *transaction).await.unwrap();
    drop(guard);
    until(&server, "pg_stat_activity where wait_event_type = 'Lock'", 1).await;
    assert!(!waiter.is_finished() && handoffs(&server).await.is_empty());
    transaction.commit().await.unwrap();
    drop(granted(waiter).await);
    assert_eq!(handoffs(&server).await, ["waiter"]);
}

#[tokio::test]
async fn a_role_without_advisory_locks_releases_and_waits() {
    let server = start().await;
    server
        .tell(
            "create role app login; grant select, insert, update on lockattr_lock to app; revoke execute on function \
             pg_advisory_lock(bigint), pg_try_advisory_xact_lock_shared(bigint) from public",
        )
        .await;
    let restricted = server.url_as("app", "unused");
    let guard = hold(&restricted).await;
    let first = wait(&server.url(), "first").await;
    until(&server, OFFERS, 1).await;
    let second = wait(&restricted, "second").await;
    // Until it has a place, it could arrive between two holders and overtake.
    until(&server, "lockattr_lock where lock_key like '_waitlist:%' and label like '% %'", 1).await;
    guard.release().await.unwrap();
    granted(first).await.release().await.unwrap();
    granted(second).await.release().await.unwrap();
}

#[tokio::test]
async fn nobody_hears_of_a_handoff_before_the_synchronous_standby_has_it() {
    let server = start().await;
    let standby = servers::Server::start(Postgres::standby_of(server.url())).unwrap();
    server.tell("alter system set synchronous_standby_names = '*'").await;
    server.tell("select pg_reload_conf()").await;
    until(&server, "pg_stat_replication where sync_state = 'sync'", 1).await;
    let guard = hold(&server.url()).await;
    let waiter = wait(&server.url(), "waiter").await;
    until(&server, OFFERS, 1).await;
    standby.pause().unwrap();
    drop(guard);
    until(&server, "pg_stat_activity where wait_event = 'SyncRep'", 1).await;
    sleep(Duration::from_millis(300)).await;
    assert!(!waiter.is_finished());
    standby.resume().unwrap();
    drop(granted(waiter).await);
    assert_eq!(handoffs(&server).await, ["waiter"]);
}

/// The old primary stays up, so the waiter's session there notices nothing.
#[tokio::test]
async fn handoffs_resume_on_the_new_primary_after_a_switchover() {
    let old = start().await;
    let new = Server(servers::Server::start(Postgres::standby_of(old.url())).unwrap());
    let hosts = format!("{},{}", old.0.place.address(), new.0.place.address());
    let url = format!("postgres://postgres@{hosts}/postgres?sslmode=disable");
    let guard = hold(&url).await;
    let waiter = wait(&url, "waiter").await;
    until(&new, OFFERS, 1).await;
    new.tell("select pg_promote()").await;
    old.tell("alter system set default_transaction_read_only = on").await;
    old.tell("select pg_reload_conf()").await;
    until(&new, SESSIONS, 1).await;
    let session = format!("select to_hex(classid::bigint << 32 | objid::bigint) from {SESSIONS}");
    until(&new, &format!("{OFFERS} and ltrim(substr(host, 17, 16), '0') = ({session})"), 1).await;
    drop(guard);
    drop(granted(waiter).await);
    assert_eq!(handoffs(&new).await, ["waiter"]);
}

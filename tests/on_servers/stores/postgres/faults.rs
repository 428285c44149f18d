//! A PostgreSQL server that crashes, hangs, closes sessions, or whose clock jumps.

use std::time::Duration;

use lockattr::Locker;
use lockattr::lease::RecordState;
use lockattr::store::PostgresStore;
use lockattr::store::custom::{Acquired, Lease, ListRequest, Owner, Released, Renewed, Store, Wake};
use lockattr_runtime::store::StoreExt as _;
use sqlx::{Connection as _, Executor as _, Row as _};

use super::server::Server;
use crate::servers::{self, clock::Clocked, postgres::Postgres};
use crate::stores::common::{self, TTL, error_cause, lease, wait_for_wake};

#[tokio::test]
async fn grants_outlive_a_crash() {
    let mut server = Server::start(&[]);
    let store = server.store().await;
    common::grants_outlive_a_crash(&mut server.0, &store, &["broke", "refused", "terminating"]).await;
}

#[tokio::test]
async fn a_server_that_hangs_is_a_store_failure_within_the_wait() {
    let server = Server::start(&[]);
    common::a_server_that_hangs_is_a_store_failure_within_the_wait(&server.0, server.store().await).await;
}

#[tokio::test]
async fn hanging_requests_do_not_block_others() {
    let server = Server::start(&[]);
    let store = server.store().await;
    server
        .execute(
            "create function sleep() returns trigger language plpgsql as \
             $$ begin perform pg_sleep(60); return new; end $$; \
             create trigger sleep before insert on lockattr_lock for each row when (new.lock_key like 'silent%') \
             execute function sleep()",
        )
        .await;
    // As many acquisitions as may be in flight at once.
    let hanging = [0, 1, 2].map(|n| {
        let store = store.clone();
        tokio::spawn(async move { store.acquire_one(&lease(&format!("silent:{n}"))).await })
    });
    // Let them send their requests first.
    tokio::task::yield_now().await;
    let response = store.acquire_one(&lease("job")).await;
    assert!(matches!(response, Ok(Acquired::Granted { .. })), "{response:?}");
    assert!(!hanging.iter().any(tokio::task::JoinHandle::is_finished), "it waited for the others' end");
}

/// `vacuum full` and `alter table` take such a lock.
#[tokio::test]
async fn a_request_on_a_locked_table_fails_quickly() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let mut maintenance = server.pool().await.begin().await.unwrap();
    maintenance.execute("lock table lockattr_lock in access exclusive mode").await.unwrap();
    let mut shared = lease("job");
    shared.mode = lockattr::lease::Mode::Shared;
    let response = tokio::time::timeout(Duration::from_secs(5), store.acquire_one(&shared)).await;
    let error = response.expect("it does not wait for the end").unwrap_err();
    assert!(!error.is_unknown() && error_cause(&error).contains("locked"), "{error:?}");
}

/// The response to the first request may have been lost because no replica had the grant.
#[tokio::test]
async fn a_repeated_shared_acquisition_rewrites_its_rows() {
    let server = Server::start(&[]);
    let (store, pool) = (server.store().await, server.pool().await);
    let leases = ["a", "b"].map(|key| {
        let mut shared = lease(key);
        shared.mode = lockattr::lease::Mode::Shared;
        shared
    });
    let mut versions = Vec::new();
    for _ in 0..2 {
        let response = store.acquire_many(&leases).await.unwrap();
        assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");
        let read = sqlx::query_scalar("select xmin::text from lockattr_lock order by lock_key");
        versions.push(read.fetch_all(&pool).await.unwrap());
    }
    let [first, again]: [Vec<String>; 2] = versions.try_into().unwrap();
    assert!(first.len() == 2 && first.iter().zip(&again).all(|(first, again)| first != again));
}

/// A load balancer may drop thousands of clients, each of which had a lock.
#[tokio::test]
async fn a_burst_of_releases_does_not_delay_renewals() {
    let server = Server::start(&[]);
    let locker = Locker::new(server.store().await);
    let slow = "create function slow() returns trigger language plpgsql as \
                $$ begin perform pg_sleep(0.05); return new; end $$; \
                create trigger slow before update on lockattr_lock for each row \
                when (new.expires_at is null) execute function slow()";
    server.execute(slow).await;
    let mut guards = Vec::new();
    for n in 0..600 {
        guards.push(locker.lock(format!("session:{n}")).acquire().await.unwrap());
    }
    let leader = locker.lock("leader").expires(Duration::from_secs(3)).acquire().await.unwrap();
    drop(guards);
    tokio::time::sleep(Duration::from_secs(6)).await;
    leader.check().unwrap();
}

/// Hosting providers make the primary read-only when its disk is nearly full.
#[tokio::test]
async fn a_read_only_primary_is_not_reported_as_a_standby() {
    let server = Server::start(&[]);
    let store = server.store().await;
    server.execute("alter system set default_transaction_read_only = on").await;
    server.execute("select pg_reload_conf()").await;
    let error = loop {
        match store.acquire_one(&lease("job")).await {
            Err(error) => break error,
            Ok(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    assert!(
        error_cause(&error).contains("primary is read-only") && !error_cause(&error).contains("standby"),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_terminated_session_is_replaced() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    server.execute("select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and usename is not null").await;
    assert!(store.renew(&job).await.unwrap_err().is_unknown());
    assert!(matches!(store.renew(&job).await, Ok(Renewed::Renewed { .. })));
}

#[tokio::test]
async fn renewal_and_release_work_at_the_connection_limit() {
    let server = Server::start(&["fsync=off", "max_connections=8", "superuser_reserved_connections=0"]);
    let store = server.store().await;
    let mut others = Vec::new();
    while let Ok(other) = sqlx::PgConnection::connect(&server.url()).await {
        others.push(other);
    }
    assert!(!others.is_empty());
    common::one_connection_is_enough(&store, 8).await;
    let error = PostgresStore::connect(&server.url()).await.unwrap_err();
    assert!(error.to_string().contains("max_connections"), "{error}");
}

#[tokio::test]
async fn a_row_locked_by_another_transaction_times_out_and_is_not_busy() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    store.release_one(&job, None).await.unwrap();
    let mut other = sqlx::PgConnection::connect(&server.url()).await.unwrap();
    let mut transaction = other.begin().await.unwrap();
    transaction.execute("select 1 from lockattr_lock for share").await.unwrap();
    let error = store.acquire_one(&lease("job")).await.unwrap_err();
    assert!(!error.is_unknown() && error_cause(&error).contains("locked"), "{error:?}");
    transaction.rollback().await.unwrap();
    assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Granted { .. })));
}

#[tokio::test]
async fn a_pinned_key_is_held_beyond_its_lease() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let other = tokio::sync::Mutex::new(sqlx::PgConnection::connect(&server.url()).await.unwrap());
    let execute = async |text: &'static str| {
        (&mut *other.lock().await).execute(sqlx::raw_sql(text)).await.unwrap();
    };
    let lock = async || execute("start transaction; select 1 from lockattr_lock for update").await;
    common::a_pinned_key_is_held_beyond_its_lease(&store, lock, async || execute("rollback").await).await;
}

#[tokio::test]
async fn waiters_read_and_do_not_write() {
    let server = Server::start(&[]);
    let store = server.store().await;
    store.acquire_one(&lease("job")).await.unwrap();
    let version = async || {
        let row = &server
            .execute("select xmin::text || ' ' || xmax::text || ' ' || ctid::text from lockattr_lock")
            .await[0];
        row.get::<String, _>(0)
    };
    let before = version().await;
    for _ in 0..10 {
        assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));
    }
    assert_eq!(version().await, before);
    // Waiters can even read a row that is locked against writing.
    let mut other = sqlx::PgConnection::connect(&server.url()).await.unwrap();
    let mut transaction = other.begin().await.unwrap();
    transaction.execute("select 1 from lockattr_lock for update").await.unwrap();
    assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));
}

#[tokio::test]
async fn a_failed_acquire_many_leaves_no_key_held() {
    let server = Server::start(&["fsync=off"]);
    let mut tasks = Vec::new();
    server.store().await;

    for n in 0..4 {
        let store = PostgresStore::connect(&server.url()).await.unwrap();
        tasks.push(tokio::spawn(async move {
            for round in 0..40 {
                // The keys are fresh, so that only the insertion itself keeps the others out.
                let owner = Owner::random();
                let mut keys =
                    vec![format!("k{round}"), format!("k{}", round + 1), format!("only-{n}-{round}")];
                keys.sort();
                let leases: Vec<_> = keys.into_iter().map(|key| Lease::new(key, owner, TTL)).collect();

                match store.acquire_many(&leases).await {
                    Ok(Acquired::Granted { .. }) => {
                        assert_eq!(store.release_many(&leases, None).await.unwrap(), Released::Released);
                    }
                    Ok(_) => {}
                    Err(error) => assert!(!error.is_unknown(), "{error:?}"),
                }
            }
        }));
    }
    for task in tasks {
        task.await.unwrap();
    }

    let left = server.execute("select count(*) from lockattr_lock where owner is not null").await;
    assert_eq!(left[0].get::<i64, _>(0), 0);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn clock_steps_have_a_bounded_effect() {
    let directory = tempfile::tempdir().unwrap();
    let (program, mut clock) = Clocked::new(Postgres::default().migrating(), directory.path()).unwrap();
    let server = servers::Server::start(program).unwrap();
    let store = PostgresStore::connect(&server.url()).await.unwrap();
    common::clock_steps_have_a_bounded_effect(&store, &mut clock).await;
}

#[tokio::test]
async fn a_release_does_not_overtake_a_cancelled_acquisition() {
    let server = Server::start(&[]);
    let store = server.store().await;
    // Other sessions see a sequence advance before the commit.
    let slow = "create sequence arrivals; create function slow() returns trigger language plpgsql as \
                $$ begin perform nextval('arrivals'); perform pg_sleep(0.8); return new; end $$; \
                create trigger slow before insert on lockattr_lock for each row execute function slow()";
    server.execute(slow).await;
    let job = lease("job");
    let arrival = async { while server.execute("select from arrivals where is_called").await.is_empty() {} };
    common::cancel_acquisition(&store, &job, arrival).await;
    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
    assert_eq!(store.inspect("job").await.unwrap().unwrap().state, RecordState::Free);
}

#[tokio::test]
async fn a_listener_reports_missed_releases_when_it_reconnects() {
    let mut server = Server::start(&[]);
    let store = server.notifying_store().await;
    let mut watch = store.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    server
        .execute("select pg_terminate_backend(pid) from pg_stat_activity where query like 'LISTEN %'")
        .await;
    wait_for_wake(&mut watch, &Wake::Missed).await;
    server.0.kill().unwrap();
    server.0.restart().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    let store = server.notifying_store().await;
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    store.release_one(&job, None).await.unwrap();
    wait_for_wake(&mut watch, &Wake::Freed("job".into())).await;
}

#[tokio::test]
async fn notifications_are_per_table_however_its_name_is_qualified() {
    let server = Server::start(&["fsync=off"]);
    let mut watch = server.notifying_store().await.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    for (table, key) in [("elsewhere", "other"), ("public.lockattr_lock", "job")] {
        let url =
            format!("{}&lockattr_migrate=true&lockattr_notify=true&lockattr_table={table}", server.url());
        let store = PostgresStore::connect(&url).await.unwrap();
        let job = lease(key);
        store.acquire_one(&job).await.unwrap();
        store.release_one(&job, None).await.unwrap();
    }
    assert_eq!(watch.next().await, Some(Wake::Freed("job".into())));
}

/// The loser's snapshot has no row for the key, although its insert conflicts with one.
#[tokio::test]
async fn the_loser_of_a_race_for_a_new_key_finds_it_held() {
    let server = Server::start(&["fsync=off"]);
    let (first, second) = (server.store().await, server.store().await);
    let slow = "create function slow() returns trigger language plpgsql as \
                $$ begin perform pg_sleep(0.2); return new; end $$; \
                create trigger slow before insert on lockattr_lock for each row execute function slow()";
    server.execute(slow).await;
    let (one, other) = (lease("new"), lease("new"));
    let responses = tokio::join!(first.acquire_one(&one), second.acquire_one(&other));
    let responses = [responses.0.unwrap(), responses.1.unwrap()];
    assert!(responses.iter().any(|response| matches!(response, Acquired::Granted { .. })), "{responses:?}");
    assert!(responses.iter().any(|response| matches!(response, Acquired::Taken { .. })), "{responses:?}");
}

/// After a crash, the server reuses the ids of transactions that it has lost. The view makes all of them equal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reused_transaction_id_does_not_hide_a_new_lease() {
    let server = Server::start(&["fsync=off"]);
    server.store().await;
    server
        .execute(
            "alter table lockattr_lock rename to records; \
             create view lockattr_lock as select *, '7'::xid as xmin from records",
        )
        .await;
    let store = PostgresStore::from_pool(&server.pool().await);
    for round in 0..30 {
        let mut expired = lease(&format!("job:{round}"));
        expired.ttl = Duration::from_millis(1);
        common::must_acquire(&store, &expired).await;
        tokio::time::sleep(expired.ttl * 2).await;
        let rivals = (0..3).map(|_| {
            let (store, lease) = (store.clone(), lease(&expired.key));
            async move { matches!(store.acquire_one(&lease).await.unwrap(), Acquired::Granted { .. }) }
        });
        let granted = rivals.collect::<tokio::task::JoinSet<_>>().join_all().await;
        assert_eq!(granted.iter().filter(|granted| **granted).count(), 1, "round {round}");
    }
}

#[tokio::test]
async fn a_list_does_not_fetch_free_records_through_the_index() {
    let server = Server::start(&["fsync=off"]);
    let store = server.store().await;
    common::must_acquire(&store, &lease("zebra")).await;
    server
        .execute(
            "insert into lockattr_lock (lock_key, token, ttl_us, granted_at, idle_since, host, pid, label) \
             select md5(n::text), 1, 0, now(), now(), '', 0, '' from generate_series(1, 50000) n",
        )
        .await;

    let reader = PostgresStore::connect(&format!("{}&application_name=reader", server.url())).await.unwrap();
    assert_eq!(reader.list(ListRequest::new("", None, 10)).await.unwrap().len(), 1);

    // A session reports its statistics when it ends.
    server
        .execute("select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'reader'")
        .await;
    let pages = "select heap_blks_read + heap_blks_hit as pages from pg_statio_user_tables join pg_stat_user_tables \
                 using (relid) where seq_tup_read + idx_tup_fetch >= 50000";
    let rows = loop {
        let rows = server.execute(pages).await;
        if !rows.is_empty() {
            break rows;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };

    // Inserting has touched a page for each record. An index scan would do so again.
    let pages: i64 = rows[0].get("pages");
    assert!(pages < 50_000 + 10_000, "{pages}");
}

/// A call first waits for a check of the server, and later calls replace a check that is slow.
#[tokio::test]
async fn a_slow_failure_of_a_shared_check_is_reported_with_its_cause() {
    let server = Server::start(&["fsync=off", "search_path=public,pg_catalog"]);
    let locker = Locker::new(server.store().await);
    let fail_slowly = "create function pg_is_in_recovery() returns boolean language plpgsql as \
        $$ begin perform pg_sleep(1.6); raise disk_full; end $$";
    server.execute(fail_slowly).await;

    let later_calls = async {
        loop {
            let locker = locker.clone();
            tokio::spawn(async move { locker.lock(uuid::Uuid::new_v4().to_string()).await.map(drop) });
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let error = tokio::select! {
        biased;
        result = locker.lock("first").acquire() => result.unwrap_err(),
        never = later_calls => never,
    };
    assert!(error.to_string().contains("disk is full"), "{error}");
}

//! Prepared statements: when a connection uses them, and that neither a proxy nor another table makes that harmful.

mod plans;
mod proxy;

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use futures_util::future::try_join_all;
use lockattr::Locker;
use lockattr::store::custom::{Acquired, Released, Renewed, Store as _};
use lockattr::store::{PostgresOptions, PostgresStore, StoreError};
use lockattr_runtime::store::StoreExt as _;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection as _, Executor as _, PgConnection, Row as _};

use self::proxy::Proxy;
use super::server::Server;
use crate::children::ChildProcess;
use crate::servers::{self, postgres::PgBouncer};
use crate::stores::common::{TTL, lease, must_acquire};

const SHADOW_TABLE: &str = "create table app.lockattr_lock (like public.lockattr_lock including all)";

fn count(queries: &[String], words: &str) -> usize {
    queries.iter().filter(|query| query.contains(words)).count()
}

/// Makes three writes for each of `leases`, one after another. Unlike a locker, the store repeats none that fails.
pub(super) async fn write(store: &PostgresStore, leases: u32) -> Result<(), StoreError> {
    for _ in 0..leases {
        let job = lease(&uuid::Uuid::new_v4().to_string());
        assert!(matches!(store.acquire_one(&job).await?, Acquired::Granted { .. }));
        assert!(matches!(store.renew(&job).await?, Renewed::Renewed { .. }));
        assert_eq!(store.release_one(&job, None).await?, Released::Released);
    }
    Ok(())
}

/// Enough writes for every connection of a pool to prepare.
async fn warm_up(store: &PostgresStore) -> Result<(), StoreError> {
    write(store, 30).await
}

#[tokio::test]
async fn only_a_busy_connection_prepares_and_a_write_stays_one_request() {
    let server = Server::start(&["fsync=off"]);
    let proxy = Proxy::recording(&server).await;
    let store = proxy.store().await;

    // The pool checks the server before its first write.
    write(&store, 1).await.unwrap();
    proxy.take_queries();

    write(&store, 4).await.unwrap();
    let queries = proxy.take_queries();
    let prepared = if std::env::var_os("LOCKATTR_TEST_PREPARE_AT_ONCE").is_some() { 12 } else { 0 };
    assert_eq!((queries.len(), count(&queries, "; execute ")), (12, prepared));

    warm_up(&store).await.unwrap();
    proxy.take_queries();
    write(&store, 5).await.unwrap();
    let queries = proxy.take_queries();
    assert_eq!((queries.len(), count(&queries, "; execute "), count(&queries, "prepare")), (15, 15, 0));
}

#[tokio::test]
async fn a_lone_reader_or_permit_takes_two_requests_if_they_are_prepared() {
    let server = Server::start(&["fsync=off"]);
    let proxy = Proxy::recording(&server).await;
    let store = proxy.store().await;
    warm_up(&store).await.unwrap();

    let locker = Locker::new(store);
    locker.lock("first").run(async |_| ()).await.unwrap();

    for request in [locker.lock("zzzz").read(true), locker.lock("zzzzz").permits(3)] {
        proxy.take_queries();
        for _ in 0..3 {
            request.clone().run(async |_| ()).await.unwrap();
        }
        // A batch has the key in hex, and a read has it as text.
        let queries = proxy.take_queries();
        assert_eq!((count(&queries, "7a7a7a7a"), count(&queries, "zzzz")), (6, 0), "{queries:#?}");
    }
}

#[tokio::test]
async fn the_url_and_the_options_turn_it_off() {
    let server = Server::start(&["fsync=off"]);
    let proxy = Proxy::recording(&server).await;

    for (options, parameter, prepares) in [
        (PostgresOptions::new(), "", true),
        (PostgresOptions::new(), "&lockattr_prepare=false", false),
        (PostgresOptions::new().prepare(false), "", false),
    ] {
        let store = options.connect(&format!("{}{parameter}", proxy.url)).await.unwrap();
        proxy.take_queries();
        warm_up(&store).await.unwrap();

        let queries = proxy.take_queries();
        assert_eq!(count(&queries, "; prepare ") > 0, prepares, "{parameter}");
        assert_eq!(count(&queries, "plan_cache_mode") > 0, prepares, "{parameter}");
    }
}

/// Whether a key gets two holders after a table of the same name has appeared earlier in the search path.
async fn has_two_holders_after_shadowing(rewrite: fn(&str) -> String) -> bool {
    let server = Server::start(&["fsync=off", "search_path=app,public"]);
    let proxy = Proxy::rewriting(&server, rewrite).await;
    server.store().await;
    server.execute("create schema app").await;

    let running = PostgresStore::connect(&proxy.url.replace("migrate=true", "migrate=false")).await.unwrap();
    warm_up(&running).await.unwrap();
    server.execute(SHADOW_TABLE).await;

    must_acquire(&server.store().await, &lease("job")).await;
    matches!(running.acquire_one(&lease("job")).await.unwrap(), Acquired::Granted { .. })
}

#[tokio::test]
async fn a_running_process_follows_a_table_that_appears_earlier_in_the_search_path() {
    assert!(!has_two_holders_after_shadowing(str::to_owned).await);

    let without_check = |query: &str| query.replace("when $1 = $2", "when $1 = $1");
    assert!(has_two_holders_after_shadowing(without_check).await, "the control has one holder");
}

/// Whether a key gets two holders after the table was renamed for the time of one request, which a locked row failed.
async fn has_two_holders_after_renaming(rewrite: fn(&str) -> String) -> bool {
    let server = Server::start(&["fsync=off", "search_path=app,public"]);
    write(&server.store().await, 1).await.unwrap();
    server
        .execute(&format!(
            "create schema app; {SHADOW_TABLE}; update public.lockattr_lock set lock_key = 'locked'"
        ))
        .await;

    let running = Proxy::rewriting(&server, rewrite).await.store().await;
    warm_up(&running).await.unwrap();

    let mut blocker = PgConnection::connect(&server.url()).await.unwrap();
    blocker.execute("begin; select from public.lockattr_lock for update").await.unwrap();
    server.execute("alter table app.lockattr_lock rename to away").await;
    assert!(!matches!(running.acquire_one(&lease("locked")).await, Ok(Acquired::Granted { .. })));
    server.execute("alter table app.away rename to lockattr_lock").await;

    must_acquire(&server.store().await, &lease("job")).await;
    matches!(running.acquire_one(&lease("job")).await.unwrap(), Acquired::Granted { .. })
}

#[tokio::test]
async fn no_plan_keeps_the_table_that_stood_in_for_a_renamed_one() {
    assert!(!has_two_holders_after_renaming(str::to_owned).await);

    let without_schema = |query: &str| query.replace(" app.lockattr_lock", " lockattr_lock");
    assert!(has_two_holders_after_renaming(without_schema).await, "the control has one holder");
}

#[tokio::test]
async fn a_change_of_the_table_fails_no_write() {
    for (change, falls_back) in [
        ("alter table lockattr_lock add column note text", false),
        (
            "alter table lockattr_lock rename to old; create table lockattr_lock (like old including all)",
            false,
        ),
        ("alter table lockattr_lock alter lock_key type varchar(512) collate \"C\"", true),
        ("create schema app; alter table lockattr_lock set schema app", true),
        ("alter schema public rename to app", true),
    ] {
        let server = Server::start(&["fsync=off", "search_path=app,public"]);
        let proxy = Proxy::recording(&server).await;
        let store = proxy.store().await;

        // Only a batch returns the key, whose type changes.
        let write_batches = || try_join_all((0..32).map(|_| warm_up(&store)));
        write_batches().await.unwrap();
        server.execute(change).await;
        proxy.take_queries();
        write_batches().await.unwrap();

        let queries = proxy.take_queries();
        assert_eq!(count(&queries, "; execute ") < queries.len() / 2, falls_back, "{change}");
    }
}

#[tokio::test]
async fn no_write_fails_for_what_a_former_table_rejects() {
    let hide = format!("{SHADOW_TABLE}; grant all on app.lockattr_lock to app");
    for change in [
        "alter table public.lockattr_lock set schema app; revoke all on schema public from public".to_owned(),
        format!("{hide}; revoke all on public.lockattr_lock from app"),
        format!("{hide}; alter table public.lockattr_lock add check (false) not valid"),
    ] {
        let server = Server::start(&["fsync=off"]);
        server.store().await;
        server
            .execute(
                "create role app login; create schema authorization app; grant all on lockattr_lock to app",
            )
            .await;
        let store = PostgresStore::connect(&server.url_as("app", "")).await.unwrap();
        warm_up(&store).await.unwrap();

        server.execute(&change).await;
        write(&store, 2).await.expect(&change);
    }
}

#[tokio::test]
async fn a_table_may_have_the_name_of_a_collation() {
    let server = Server::start(&["fsync=off"]);
    let proxy = Proxy::recording(&server).await;
    let store = PostgresStore::connect(&format!("{}&lockattr_table=C", proxy.url)).await.unwrap();
    let locker = Locker::new(store.clone());
    warm_up(&store).await.unwrap();
    proxy.take_queries();

    locker.lock_many(["a", "b"]).run(async |_| ()).await.unwrap();
    let mut queries = proxy.take_queries();
    queries.retain(|query| query.contains("collate "));
    assert!(
        matches!(&queries[..], [query] if query.contains("; prepare ") && query.contains("collate \"C\"")),
        "{queries:?}"
    );
}

#[tokio::test]
async fn the_name_of_the_tables_schema_stays_a_name() {
    let server = Server::start(&["fsync=off"]);
    let schema = r#""It's; a ""$1"" \ é""#;
    server.execute(&format!("create schema {schema}; alter role postgres set search_path = {schema}")).await;

    let proxy = Proxy::recording(&server).await;
    let store = proxy.store().await;
    warm_up(&store).await.unwrap();
    proxy.take_queries();

    write(&store, 1).await.unwrap();
    assert_eq!(count(&proxy.take_queries(), "; execute "), 3);
}

#[tokio::test]
async fn a_locked_partition_delays_no_key_of_another() {
    let server = Server::start(&["fsync=off"]);
    server.store().await;
    let partition = "alter table lockattr_lock rename to old; \
        create table lockattr_lock (like old including all) partition by list (lock_key); \
        create table locked partition of lockattr_lock for values in ('other'); \
        create table rest partition of lockattr_lock default";
    server.execute(partition).await;

    let store = server.store().await;
    warm_up(&store).await.unwrap();

    let mut blocker = PgConnection::connect(&server.url()).await.unwrap();
    blocker.execute("begin; lock locked").await.unwrap();
    write(&store, 1).await.unwrap();
}

fn rejection(code: &str) -> String {
    format!("do $$ begin raise 'PREPARE is not supported' using errcode = '{code}'; end $$")
}

#[tokio::test]
async fn no_write_fails_behind_a_proxy_that_rejects_prepare() {
    let server = Server::start(&["fsync=off"]);

    // The last two would leave a write's outcome unknown.
    for (word, code) in
        [("; prepare ", "0A000"), ("; execute ", "42601"), ("; prepare ", "08P01"), ("; execute ", "XX000")]
    {
        let reject = move |query: &str| if query.contains(word) { rejection(code) } else { query.to_owned() };
        let proxy = Proxy::rewriting(&server, reject).await;
        warm_up(&proxy.store().await).await.unwrap();
        assert_eq!(count(&proxy.take_queries(), "; prepare "), 1, "{code}");
    }

    // The control lets the connection's trial through.
    let has_passed = AtomicBool::new(false);
    let reject_later = move |query: &str| {
        if query.contains("; prepare ") && has_passed.swap(true, SeqCst) {
            rejection("XX000")
        } else {
            query.to_owned()
        }
    };
    let proxy = Proxy::rewriting(&server, reject_later).await;
    assert!(warm_up(&proxy.store().await).await.unwrap_err().is_unknown());
}

/// It needs the global subscriber, and so a process of its own.
#[tokio::test]
async fn a_connection_that_falls_back_logs_that_once() {
    const IS_CHILD: &str = "LOCKATTR_TEST_FALLBACK_LOG";
    if std::env::var_os(IS_CHILD).is_none() {
        let test = "stores::postgres::prepared::a_connection_that_falls_back_logs_that_once";
        return assert!(ChildProcess::start(test, IS_CHILD, "yes").0.wait().unwrap().success());
    }

    let server = Server::start(&["fsync=off", "search_path=app,public"]);
    let path = server.0.endpoint.directory.join("client.log");
    let log = std::fs::File::create(&path).unwrap();
    tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).with_writer(log).init();

    let store = server.store().await;
    warm_up(&store).await.unwrap();
    server.execute(&format!("create schema app; {SHADOW_TABLE}")).await;
    warm_up(&store).await.unwrap();

    let log = std::fs::read_to_string(path).unwrap();
    let lines: Vec<_> = log.lines().filter(|line| line.contains("unprepared")).collect();
    assert!(
        matches!(lines[..], [line] if line.contains("DEBUG") && line.contains("was replaced")),
        "{lines:?}"
    );
}

#[tokio::test]
async fn no_call_fails_behind_pgbouncer_and_only_one_that_passes_for_a_server_sees_prepare() {
    for passes_for_server in [false, true] {
        let server = Server::start(&["fsync=off", "log_statement=all"]);
        server.store().await;
        let read_log = || std::fs::read_to_string(server.0.endpoint.directory.join("log")).unwrap();
        let setup = read_log().len();

        let bouncer = PgBouncer { passes_for_server, ..PgBouncer::new(server.0.endpoint.address()) };
        let bouncer = servers::Server::start(bouncer).unwrap();

        let client = async |_| {
            let store = PostgresStore::connect(&bouncer.url()).await.unwrap();
            try_join_all((0..8).map(|_| warm_up(&store))).await?;
            Locker::new(store).lock("shared").wait(TTL).run(async |_| ()).await.unwrap();
            Ok::<_, StoreError>(())
        };
        try_join_all((0..3).map(client)).await.unwrap();

        let log = read_log().split_off(setup);
        assert_eq!(log.contains("; prepare lockattr_"), passes_for_server);
        assert_eq!(log.contains("ERROR"), passes_for_server);

        // The application shares these sessions.
        let options = bouncer.url().parse::<PgConnectOptions>().unwrap().extra_float_digits(None);
        let mut application = PgConnection::connect_with(&options).await.unwrap();
        let settings =
            application.fetch_all(sqlx::raw_sql("show enable_seqscan; show plan_cache_mode")).await.unwrap();
        assert_eq!([settings[0].get::<&str, _>(0), settings[1].get(0)], ["on", "auto"]);
    }
}

//! What connecting and the audit find on a database that somebody else has configured.

use std::process::{Command, Stdio};
use std::time::Duration;

use lockattr::store::custom::Store as _;
use lockattr::store::{Finding, Level, PostgresStore, StoreError};
use lockattr::{LockError, Locker};
use lockattr_runtime::store::StoreExt as _;

use super::server::Server;
use crate::servers::{self, postgres::Postgres};
use crate::stores::common::{call_every_method, error_cause, eventually, lease, permanent_error};

/// A locker that starts, although nothing has checked its store.
async fn from_pool(url: &str) -> Locker {
    let pool = sqlx::PgPool::connect(url).await.unwrap();
    Locker::connect_with(async || Ok(PostgresStore::from_pool(&pool)), Duration::ZERO).await.unwrap()
}

async fn require_error(url: &str) -> LockError {
    from_pool(url).await.require(Level::P2).await.unwrap_err()
}

async fn server_with_ann() -> (Server, String) {
    let server = Server::start(&[]);
    server.store().await;
    server
        .execute("create role ann login; grant select, insert, update, delete on lockattr_lock to ann")
        .await;
    let url = server.url_as("ann", "");
    (server, url)
}

async fn findings(url: &str) -> Vec<Finding> {
    let audit = PostgresStore::connect(url).await.unwrap().audit().await.unwrap();
    assert_eq!(audit.level, Level::P2, "{audit:?}");
    audit.findings
}

#[tokio::test]
async fn the_audit_of_a_pool_finds_what_connecting_does() {
    let (server, url) = server_with_ann().await;
    let standby = servers::Server::start(Postgres::standby_of(server.url())).unwrap();
    let error = require_error(&standby.url()).await;
    assert!(error.is_retryable() && error.to_string().contains("standby"), "{error}");
    for (statements, words) in [
        ("alter table lockattr_lock enable row level security", "create policy"),
        ("alter table lockattr_lock drop column label", "not a lockattr table"),
        (
            "create function version() returns text language sql as $$ select 'PostgreSQL 11.2-YB-2.20'::text $$;
             alter role ann set search_path = public, pg_catalog",
            "YugabyteDB",
        ),
    ] {
        server.execute(statements).await;
        assert!(permanent_error(PostgresStore::connect(&url).await).contains(words), "{words}");
        let error = require_error(&url).await;
        assert!(matches!(error, LockError::Setup { .. }) && error.to_string().contains(words), "{error}");
    }
}

#[tokio::test]
async fn row_security_needs_a_policy_that_shows_the_locks() {
    let (server, url) = server_with_ann().await;
    let connected = PostgresStore::connect(&url).await.unwrap();
    server.execute("create role bob; create role team; grant team to ann; alter table lockattr_lock enable row level security").await;
    assert!(error_cause(&connected.acquire_one(&lease("job")).await.unwrap_err()).contains("create policy"));
    call_every_method(&server.store().await).await.unwrap();
    for (policies, connects) in [
        (&["to bob using (true)"][..], false),
        (&["as restrictive using (true)"], false),
        (&["for insert with check (true)"], false),
        (&["for insert with check (true)", "for select using (true)"], false),
        (&["for select using (true)"], true),
        (&["to team using (true)"], true),
        (&["using (true)"], true),
    ] {
        server
            .execute("drop policy if exists p0 on lockattr_lock; drop policy if exists p1 on lockattr_lock")
            .await;
        for (n, policy) in policies.iter().enumerate() {
            server.execute(&format!("create policy p{n} on lockattr_lock {policy}")).await;
        }
        assert_eq!(PostgresStore::connect(&url).await.is_ok(), connects, "{policies:?}");
    }
    call_every_method(&PostgresStore::connect(&url).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn an_open_or_published_table_is_reported_for_the_setup_only() {
    let (server, url) = server_with_ann().await;
    server
        .execute("create role anon; create table orders (id int); create publication other for table orders")
        .await;

    for (statements, words) in [
        ("grant select on lockattr_lock to anon", None),
        ("grant delete on lockattr_lock to anon", Some("`revoke all on public.lockattr_lock from anon`")),
        ("grant update on lockattr_lock to public", Some("from public, anon`")),
        (
            "alter table lockattr_lock enable row level security; create policy p on lockattr_lock to ann using (true)",
            None,
        ),
        ("alter publication other add table lockattr_lock", Some("publication other ")),
        ("drop publication other; create publication every for all tables", Some("publication every ")),
    ] {
        server.execute(statements).await;
        let findings = findings(&url).await;
        assert_eq!(findings.len(), usize::from(words.is_some()), "{statements}: {findings:?}");
        for (finding, words) in findings.iter().zip(words) {
            assert!(
                finding.text.contains(words) && finding.is_for_setup && !finding.is_urgent,
                "{finding:?}"
            );
        }
    }
}

#[tokio::test]
async fn another_table_is_urgent_only_if_the_role_can_use_it() {
    let (server, url) = server_with_ann().await;
    for (statements, schema, is_urgent) in [
        (
            "create schema a; create table a.lockattr_lock (); create schema b; create table b.lockattr_lock ()",
            "`a`",
            false,
        ),
        ("grant usage on schema b to ann", "`a`", false),
        ("grant select on b.lockattr_lock to ann", "`b`", true),
    ] {
        server.execute(statements).await;
        let findings = findings(&url).await;
        assert!(findings[0].text.contains(schema) && findings[0].is_urgent == is_urgent, "{findings:?}");
    }
}

#[tokio::test]
async fn a_denied_probe_hides_no_other_finding() {
    let (server, url) = server_with_ann().await;
    server.execute("alter table lockattr_lock set unlogged").await;
    for objects in
        ["pg_policy", "pg_roles", "pg_publication", "function version()", "function row_security_active(oid)"]
    {
        server.execute(&format!("revoke all on {objects} from public")).await;
        let audit = PostgresStore::connect(&url).await.unwrap().audit().await.unwrap();
        assert!(
            matches!(&audit.findings[..], [finding] if finding.text.contains("unlogged")),
            "{objects}: {audit:?}"
        );
    }
}

/// Imitates Neon with its settings, and a synchronous WAL receiver.
#[tokio::test]
async fn fsync_may_be_off_only_if_commits_wait_for_neons_safekeepers() {
    let server = Server::start(&["fsync=off", "synchronous_standby_names=walproposer"]);
    let directory = tempfile::tempdir().unwrap();
    let mut receiver = Command::new(servers::postgres::binary_path("pg_receivewal").unwrap());
    receiver
        .args(["--synchronous", "--no-loop", "--dbname", &server.url(), "--directory"])
        .arg(directory.path());
    // It exits when the server stops.
    let mut receiver = receiver.env("PGAPPNAME", "walproposer").stderr(Stdio::null()).spawn().unwrap();
    let is_synchronous = "select 1 from pg_stat_replication where sync_state = 'sync'";
    eventually(async || server.execute(is_synchronous).await.pop().ok_or(StoreError::refused("not yet")))
        .await;
    for (setting, level) in [
        ("synchronous_commit = on", Level::None),
        ("neon.safekeepers = 'a:6401'", Level::P2),
        ("synchronous_commit = off", Level::None),
    ] {
        server.execute(&format!("alter role postgres set {setting}")).await;
        assert_eq!(server.store().await.audit().await.unwrap().level, level, "{setting}");
    }
    drop(server);
    receiver.wait().unwrap();
}

#[tokio::test]
async fn connecting_sends_two_messages_of_several_statements() {
    let server = Server::start(&["log_statement=all"]);
    server.store().await;
    let statements = || {
        let log = std::fs::read_to_string(server.0.endpoint.directory.join("log")).unwrap();
        log.lines().filter_map(|line| Some(line.split_once("statement: ")?.1.to_owned())).collect::<Vec<_>>()
    };
    let before = statements().len();
    let locker = Locker::connect(&server.url()).await.unwrap();
    assert_eq!(statements().len() - before, 2);
    locker.lock("job").run(async |_| ()).await.unwrap();
    // Pgpool-II may send a single `select` to a standby.
    assert!(statements()[before..].iter().all(|message| message.starts_with("set ")), "{:?}", statements());
}

#[tokio::test]
async fn a_revoked_function_costs_no_finding_that_can_do_without_it() {
    let (server, ann) = server_with_ann().await;
    let other = "create schema other; create table other.lockattr_lock (like lockattr_lock)";
    server.execute(other).await;
    for function in ["to_regclass(text)", "pg_stat_get_activity(int)", "pg_get_replication_slots()"] {
        server.execute(&format!("revoke execute on function {function} from public")).await;
        let findings = findings(&ann).await;
        assert!(
            findings.iter().any(|finding| finding.text.contains("schema `other`")),
            "{function}: {findings:?}"
        );
    }
}

#[tokio::test]
async fn row_security_admits_an_operator_who_may_only_read() {
    let (server, ann) = server_with_ann().await;
    let policies = "alter table lockattr_lock enable row level security; \
                    create policy r on lockattr_lock for select using (true); \
                    create policy a on lockattr_lock for insert with check (true)";
    server.execute(&format!("{policies}; revoke insert, update, delete on lockattr_lock from ann")).await;
    Locker::connect(&ann).await.unwrap().list("", None, 1).await.unwrap();
}

#[tokio::test]
async fn only_publications_of_the_table_or_its_schema_are_reported() {
    let (server, ann) = server_with_ann().await;
    server
        .execute(
            "create table orders (id int); create publication unrelated for table orders; \
             create publication by_name for table lockattr_lock; create publication by_schema for tables in schema public",
        )
        .await;
    let mut migration = server.pool().await.begin().await.unwrap();
    sqlx::query("lock table orders").execute(&mut *migration).await.unwrap();
    let findings = findings(&ann).await;
    assert!(
        findings.iter().any(|finding| finding.text.contains("publication by_name, by_schema includes")),
        "{findings:?}"
    );
}

#[tokio::test]
async fn a_changed_schema_is_reported_with_its_repair() {
    let (server, url) = server_with_ann().await;
    for (change, words) in [
        ("alter granted_at type timestamptz(3), alter idle_since type timestamptz(0)", "microseconds"),
        ("drop constraint lockattr_lock_pkey, add id serial, add primary key (lock_key, id)", "lacks its"),
        ("alter lock_key type varchar(512)", "lacks `collate"),
    ] {
        server.execute(&format!("alter table lockattr_lock {change}")).await;
        let [finding] = &findings(&url).await[..] else { panic!("{change}") };
        assert!(finding.text.contains(words) && finding.is_for_setup && !finding.is_urgent, "{finding:?}");
        server.execute("alter table lockattr_lock drop column if exists id").await;
        server.execute(finding.text.split_once("run: ").unwrap().1).await;
        assert_eq!(findings(&url).await, []);
    }
}

#[tokio::test]
async fn a_table_without_its_primary_key_is_not_called_foreign() {
    let (server, url) = server_with_ann().await;
    let locker = Locker::connect(&url).await.unwrap();
    server.execute("alter table lockattr_lock drop constraint lockattr_lock_pkey").await;
    let error = locker.lock("job").await.unwrap_err().to_string();
    assert!(error.contains("lacks its primary key") && !error.contains("another name"), "{error}");
    server.execute(error.split_once("run: ").unwrap().1).await;
    drop(locker.lock("job").await.unwrap());
}

#[tokio::test]
async fn an_inactive_physical_slot_is_noted_without_lowering_the_level() {
    let server = Server::start(&["wal_level=logical"]);
    let url = server.url_as("ann", "");
    server.store().await;
    server.execute("create role ann login; grant select on lockattr_lock to ann").await;
    server.execute("select pg_create_logical_replication_slot('capture', 'pgoutput')").await;
    assert_eq!(findings(&url).await, []);

    server.execute("select pg_create_physical_replication_slot('node_b')").await;
    let [note] = &findings(&url).await[..] else { panic!("expected one finding") };
    assert!(note.text.contains("`node_b` is inactive") && !note.is_urgent && !note.is_for_setup, "{note:?}");

    // Commits wait for a synchronous standby that is away, so they are not at risk.
    server.execute("alter system set synchronous_standby_names = 'node_b'").await;
    server.execute("select pg_reload_conf()").await;
    eventually(async || {
        findings(&url).await.is_empty().then_some(()).ok_or(StoreError::refused("still noted"))
    })
    .await;
}

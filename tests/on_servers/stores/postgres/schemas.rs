//! Which schema the lock table is in, and that no second table splits the locks by accident.

use lockattr::store::{PostgresOptions, PostgresStore};
use lockattr::{LockError, Locker};
use sqlx::postgres::{PgPool, PgPoolOptions};
use sqlx::{Executor as _, Row as _};

use super::server::Server;
use crate::stores::common::permanent_error;

/// A server on which `web` and `worker` have schemas of their own, and the default search path.
async fn server_with_roles() -> Server {
    let server = Server::start(&["fsync=off"]);
    for role in ["web", "worker"] {
        server.execute(&format!("create role {role} login; create schema authorization {role}")).await;
    }
    server
}

async fn migrate_as(server: &Server, role: &str, query: &str) -> Result<PostgresStore, LockError> {
    PostgresStore::connect(&format!("{}&lockattr_migrate=true{query}", server.url_as(role, ""))).await
}

async fn schemas_with_table(server: &Server) -> Vec<String> {
    let tables = "select schemaname::text from pg_tables where tablename = 'lockattr_lock' order by 1";
    server.execute(tables).await.iter().map(|row| row.get(0)).collect()
}

#[tokio::test]
async fn a_second_table_must_be_chosen_by_name_or_by_search_path() {
    let server = server_with_roles().await;
    migrate_as(&server, "web", "").await.unwrap();
    for (role, own) in [("worker", "worker"), ("postgres", "public")] {
        let text = permanent_error(migrate_as(&server, role, "").await);
        let names = |schema| text.contains(&format!("`lockattr_table={schema}.lockattr_lock`"));
        assert!(names("web") && names(own), "{text}");
    }
    assert_eq!(schemas_with_table(&server).await, ["web"]);

    server
        .execute("create role tenant login; create schema t1 authorization tenant; alter role tenant set search_path = t1")
        .await;
    migrate_as(&server, "tenant", "").await.unwrap();
    migrate_as(&server, "worker", "&lockattr_table=worker.lockattr_lock").await.unwrap();
    migrate_as(&server, "worker", "").await.unwrap();
    assert_eq!(schemas_with_table(&server).await, ["t1", "web", "worker"]);
}

#[tokio::test]
async fn roles_that_start_together_get_one_table() {
    let server = server_with_roles().await;
    let slow_creation = "create function linger() returns event_trigger language plpgsql as \
                         $$ begin perform pg_sleep(0.5); end $$; \
                         create event trigger linger on ddl_command_end execute procedure linger()";
    server.execute(slow_creation).await;
    let (web, worker) = tokio::join!(migrate_as(&server, "web", ""), migrate_as(&server, "worker", ""));
    assert_eq!(schemas_with_table(&server).await.len(), 1);
    assert_ne!(web.is_ok(), worker.is_ok());
    let text = permanent_error(web.and(worker));
    assert!(text.contains("already has a lock table"), "{text}");
}

#[tokio::test]
async fn a_role_without_advisory_locks_creates_its_table() {
    let server = server_with_roles().await;
    server.execute("revoke execute on function pg_advisory_xact_lock(bigint) from public").await;
    migrate_as(&server, "web", "").await.unwrap();
}

#[tokio::test]
async fn a_role_does_not_hide_a_table_that_it_may_not_use() {
    let server = server_with_roles().await;
    server.store().await;
    let text = permanent_error(migrate_as(&server, "web", "").await);
    assert!(text.contains("`lockattr_table=public.lockattr_lock`"), "{text}");

    server.execute("grant all on lockattr_lock to web").await;
    migrate_as(&server, "web", "").await.unwrap();
    assert_eq!(schemas_with_table(&server).await, ["public"]);
}

#[tokio::test]
async fn an_unrelated_table_of_the_same_name_is_no_lock_table() {
    let server = server_with_roles().await;
    server.execute("create table worker.locks (id int)").await;
    migrate_as(&server, "web", "&lockattr_table=locks").await.unwrap();
}

#[tokio::test]
async fn a_url_schema_that_differs_from_the_lock_tables_is_rejected() {
    let server = Server::start(&["fsync=off"]);
    server.execute("create schema app; create schema other").await;
    // Other programs put a schema into the URL, which this driver ignores.
    let connect = async |query: &str| {
        PostgresStore::connect(&format!("{}&lockattr_migrate=true&{query}", server.url())).await
    };
    let text = permanent_error(connect("schema=app").await);
    assert!(text.contains("lockattr_table=public.lockattr_lock"), "{text}");
    let made = "select 1 from pg_tables where tablename = 'lockattr_lock'";
    assert!(server.execute(made).await.is_empty(), "a refusal changes nothing");
    for query in [
        "schema=public",
        "search_path=app,public",
        "schema_search_path=app,public",
        "schema=app&lockattr_table=other.lockattr_lock",
        "schema_search_path=app&lockattr_table=public.lockattr_lock",
    ] {
        connect(query).await.unwrap();
    }
    permanent_error(connect("currentSchema=app").await);
    permanent_error(connect("schema_search_path=app").await);
    server.execute("drop table lockattr_lock; alter role postgres set search_path = app").await;
    connect("schema=app").await.unwrap();
    permanent_error(connect("schema=public").await);
}

async fn pool_of_one(server: &Server, after_connect: &'static str) -> PgPool {
    let options = PgPoolOptions::new().max_connections(1).after_connect(move |connection, _| {
        Box::pin(async move { connection.execute(after_connect).await.map(drop) })
    });
    options.connect(&server.url()).await.unwrap()
}

#[tokio::test]
async fn a_pool_that_selects_another_schema_must_name_its_table() {
    let server = server_with_roles().await;
    for statement in ["set search_path = web", "set role web"] {
        let pool = pool_of_one(&server, statement).await;
        let text = permanent_error(PostgresStore::from_pool(&pool).migrate().await);
        assert!(text.contains("schema `web`") && text.contains("use `public`"), "{text}");
    }
    assert!(schemas_with_table(&server).await.is_empty());

    server.store().await;
    let pool = pool_of_one(&server, "set search_path = web").await;
    let error = Locker::new(PostgresStore::from_pool(&pool)).lock("k").acquire().await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("after_connect"), "{error}");
    for table in ["public.lockattr_lock", "web.lockattr_lock"] {
        PostgresOptions::new().table(table).unwrap().from_pool(&pool).migrate().await.unwrap();
    }
}

#[tokio::test]
async fn a_pool_is_checked_without_the_catalog() {
    let server = server_with_roles().await;
    migrate_as(&server, "web", "").await.unwrap();
    server.execute("revoke execute on function to_regclass from public").await;
    let pool = PgPool::connect(&server.url_as("web", "")).await.unwrap();
    PostgresStore::from_pool(&pool).migrate().await.unwrap();

    let pool = pool_of_one(&server, "set role web").await;
    let text = permanent_error(PostgresStore::from_pool(&pool).migrate().await);
    assert!(text.contains("schema `web`"), "{text}");
}

#[tokio::test]
async fn an_exhausted_pool_that_finds_the_same_table_is_accepted() {
    let server = server_with_roles().await;
    server.store().await;
    let pool = pool_of_one(&server, "set search_path = web, public").await;
    let _transaction = pool.begin().await.unwrap();
    Locker::new(PostgresStore::from_pool(&pool)).lock("k").run(async |_| ()).await.unwrap();
}

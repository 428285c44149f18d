//! Which schema the lock table is in, and that no second table splits the locks by accident.

use lockattr::LockError;
use lockattr::store::PostgresStore;
use sqlx::Row as _;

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

//! The store works with every suitable MariaDB server, user and table, and explains why it rejects the others.

use std::sync::{Arc, Mutex};

use lockattr::Locker;
use lockattr::store::custom::{Acquired, Released, Store};
use lockattr::store::{Credentials, Level, MySqlOptions, MySqlStore};
use lockattr_runtime::store::StoreExt as _;
use sqlx::mysql::MySqlPoolOptions;
use sqlx::{Executor as _, Row as _};

use super::server::Server;
use crate::servers::mariadb::is_mysql;
use crate::stores::common::{self, call_every_method, error_cause, lease};

async fn permanent_error(url: &str) -> String {
    common::permanent_error(MySqlStore::connect(url).await)
}

async fn retryable_error(url: &str) -> String {
    common::retryable_error(MySqlStore::connect(url).await)
}

/// Creates a user with a password, and only these privileges on the table.
async fn create_user(server: &Server, name: &str, privileges: &str) {
    let grant = if privileges.is_empty() {
        // The user must still be able to use the database.
        format!("create table if not exists app.other (x int); grant select on app.other to {name}")
    } else {
        format!("grant {privileges} on app.lockattr_lock to {name}")
    };
    server.execute(&format!("create user {name} identified by 'hunter2'; {grant}")).await;
}

#[tokio::test]
async fn minimal_privileges_suffice_and_a_missing_one_is_named() {
    let server = Server::start(&[]);
    server.store().await;
    create_user(&server, "ann", "select, insert, update, delete").await;
    let store = MySqlStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    call_every_method(&store).await.unwrap();
    // Without the `create` privilege, the store still uses an existing table.
    MySqlOptions::new().migrate(true).connect(&server.url_as("ann", "hunter2")).await.unwrap();
    for missing in ["select", "insert", "update", "delete"] {
        server.execute(&format!("revoke {missing} on app.lockattr_lock from ann")).await;
        let message = common::missing_privilege_error(
            MySqlStore::connect(&server.url_as("ann", "hunter2")).await,
            missing,
        )
        .await;
        assert!(message.contains("grant select, insert, update, delete"), "{missing}: {message}");
        server
            .execute(&format!("grant {missing} on app.lockattr_lock to ann; delete from lockattr_lock"))
            .await;
    }
}

#[tokio::test]
async fn a_wrong_password_is_reported_and_never_shown() {
    let server = Server::start(&[]);
    create_user(&server, "ann", "").await;
    let text = permanent_error(&server.url_as("ann", "hunter22")).await;
    assert!(text.contains("password"), "{text}");
    let text = permanent_error(&server.url().replace("/app?", "/elsewhere?")).await;
    assert!(text.contains("database of that name"), "{text}");
    let text = permanent_error(&server.url().replace("/app?", "?")).await;
    assert!(text.contains("names no database"), "{text}");
    let store = MySqlOptions::new().open(server.url_as("ann", "hunter2").parse().unwrap());
    let shown = format!("{store:?} {:?}", Locker::new(store.clone()));
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[tokio::test]
async fn the_error_explains_that_the_server_requires_tls() {
    let server = Server::start(&[]);
    server.execute("set global require_secure_transport = 1").await;
    let text = permanent_error(&server.url()).await;
    let remedy = "`ssl-mode=required`";
    assert!(text.contains("TLS") && text.contains(remedy), "{text}");
}

#[tokio::test]
async fn the_error_for_a_dropped_table_does_not_suggest_migrate_if_it_is_set() {
    let server = Server::start(&[]);
    let store = MySqlOptions::new().migrate(true).connect(&server.url()).await.unwrap();
    server.execute("drop table lockattr_lock").await;
    let text = error_cause(&store.acquire_one(&lease("job")).await.unwrap_err());
    assert!(text.contains("dropped") && !text.contains("lockattr_migrate"), "{text}");
}

#[tokio::test]
async fn the_error_for_a_missing_table_shows_how_to_create_it() {
    let server = Server::start(&[]);
    let text = permanent_error(&server.url()).await;
    assert!(text.contains("create table") && text.contains("lockattr_migrate=true"), "{text}");
    let pool = server.pool().await;
    let store = MySqlStore::from_pool(&pool);
    let error = store.acquire_one(&lease("job")).await.unwrap_err();
    assert!(!error.is_unknown() && error_cause(&error).contains("create table"), "{}", error_cause(&error));
    assert!(store.check().await.unwrap_err().to_string().contains("create table"));
    // The statement from the error works, and is idempotent.
    for _ in 0..2 {
        server.execute(&store.ddl()).await;
        store.migrate().await.unwrap();
    }
    store.check().await.unwrap();
    call_every_method(&store).await.unwrap();
    // A user who may not create a table gets an error that explains this.
    server.execute("drop table lockattr_lock").await;
    create_user(&server, "ann", "").await;
    let error = MySqlOptions::new().migrate(true).connect(&server.url_as("ann", "hunter2")).await;
    let text = error.unwrap_err().to_string();
    assert!(text.contains("may not create the table") && text.contains("administrator"), "{text}");
}

#[tokio::test]
async fn a_table_with_another_schema_is_rejected_and_left_unchanged() {
    let server = Server::start(&[]);
    server.execute("create table lockattr_lock (lock_key text, token bigint); insert into lockattr_lock values ('job', 7)").await;
    for url in [server.url(), format!("{}&lockattr_migrate=true", server.url())] {
        let text = permanent_error(&url).await;
        assert!(text.contains("not a lockattr table") && text.contains("lockattr_table"), "{text}");
    }
    assert_eq!(server.execute("select token from lockattr_lock").await[0].get::<i64, _>(0), 7);
    server.execute("create database Locks").await;
    let named = format!("{}&lockattr_migrate=true&lockattr_table=Locks.Jobs", server.url());
    call_every_method(&MySqlStore::connect(&named).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn an_engine_that_can_lose_grants_is_rejected() {
    let server = Server::start(&["default-storage-engine=MyISAM"]);
    // The store creates its table with InnoDB, whatever the server's default is.
    let ddl = server.store().await.ddl();
    for (kind, made) in [
        ("MyISAM", ddl.replace("InnoDB", "MyISAM")),
        ("MEMORY", ddl.replace("InnoDB", "MEMORY").replace("mediumblob", "varbinary(200)")),
        ("view", "create view lockattr_lock as select * from kept".to_owned()),
    ] {
        server.execute("drop table if exists kept; alter table lockattr_lock rename kept").await;
        server.execute(&made).await;
        for url in [server.url(), format!("{}&lockattr_migrate=true", server.url())] {
            let text = permanent_error(&url).await;
            assert!(text.contains(kind) && text.contains("engine = InnoDB"), "{text}");
        }
        server.execute("drop view if exists lockattr_lock; drop table if exists lockattr_lock").await;
        server.execute("alter table kept rename lockattr_lock").await;
    }
    call_every_method(&MySqlStore::connect(&server.url()).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn read_only_servers_are_not_used() {
    let server = Server::start(&[]);
    server.store().await;
    create_user(&server, "ann", "select, insert, update, delete").await;
    let store = MySqlStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    server.execute("set global read_only = 1").await;
    let text = retryable_error(&server.url()).await;
    assert!(text.contains("read-only") && text.contains("primary"), "{text}");
    for error in [
        store.acquire_one(&lease("other")).await.unwrap_err(),
        store.renew(&job).await.unwrap_err(),
        store.release_one(&job, None).await.unwrap_err(),
    ] {
        assert!(!error.is_unknown() && error_cause(&error).contains("read-only"), "{}", error_cause(&error));
    }
    server.execute("set global read_only = 0").await;
    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
}

#[tokio::test]
async fn a_missing_table_fails_at_once() {
    let server = Server::start(&[]);
    common::a_missing_table_fails_at_once(MySqlStore::from_pool(&server.pool().await)).await;
}

#[tokio::test]
async fn a_rotated_password_is_picked_up() {
    let server = Server::start(&[]);
    server.store().await;
    create_user(&server, "ann", "select, insert, update, delete").await;
    let password = Arc::new(Mutex::new("hunter2"));
    let current = Arc::clone(&password);
    let options = MySqlOptions::new().credentials(move || {
        let password = *current.lock().unwrap();
        async move { Ok::<_, String>(Credentials::new("ann", password)) }
    });
    let with_provider = options.connect(&server.url_as("nobody", "old")).await.unwrap();
    let pool = sqlx::MySqlPool::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    let stores = [with_provider, MySqlStore::from_pool(&pool)];
    common::a_rotated_password_is_picked_up(stores, async || {
        server.execute("alter user ann identified by 'hunter3'").await;
        server.disconnect("ann").await;
        *password.lock().unwrap() = "hunter3";
        pool.set_connect_options(server.url_as("ann", "hunter3").parse().unwrap());
    })
    .await;
    let options = MySqlOptions::new().credentials(|| async { Err::<Credentials, _>("the vault is sealed") });
    let text = common::retryable_error(options.connect(&server.url_as("ann", "hunter3")).await);
    assert!(text.contains("the vault is sealed"), "{text}");
}

#[tokio::test]
async fn a_user_whom_the_driver_cannot_log_in_gets_a_clear_error() {
    let server = Server::start(&["plugin-load-add=auth_ed25519"]);
    server.execute("create user eve identified via ed25519 using password('hunter2')").await;
    let text = permanent_error(&server.url_as("eve", "hunter2")).await;
    assert!(text.contains("`mysql_native_password`"), "{text}");
}

#[tokio::test]
async fn tidb_is_named_as_unsupported() {
    // This version string is from TiDB's documentation.
    let text = permanent_error(&Server::start(&["version=8.0.11-TiDB-v7.5.0"]).url()).await;
    assert!(text.contains("TiDB") && text.contains("another store"), "{text}");
}

#[tokio::test]
async fn the_store_works_when_the_server_forbids_setting_the_session_timestamp() {
    let server = Server::start(&["secure-timestamp=YES"]);
    call_every_method(&server.store().await).await.unwrap();
}

#[tokio::test]
async fn a_missing_server_is_reported_at_once() {
    let text = retryable_error("mysql://ann:hunter2@127.0.0.1:1/app").await;
    assert!(text.contains("refused") && text.contains("127.0.0.1:1"), "{text}");
}

#[tokio::test]
async fn a_socket_works_as_well_as_an_address() {
    let server = Server::start(&[]);
    let socket = server.0.endpoint.directory.join("s");
    let url = format!("mysql://root@localhost/app?socket={}&lockattr_migrate=true", socket.display());
    call_every_method(&MySqlStore::connect(&url).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn character_sets_and_time_zones_of_other_drivers_do_not_matter() {
    let server = Server::start(&[]);
    server.store().await;
    for query in ["charset=BIG5_CHINESE_CI&timezone=-0700", "collation=UTF8&time-zone=local", "timezone=Z"] {
        let store = MySqlStore::connect(&format!("{}&{query}", server.url())).await;
        call_every_method(&store.unwrap_or_else(|error| panic!("{query}: {error}"))).await.unwrap();
    }
}

#[tokio::test]
async fn the_audit_reports_settings_that_can_lose_grants() {
    let server = Server::start(&["log-bin", "sync-binlog=1"]);
    let audit = server.store().await.audit().await.unwrap();
    assert_eq!((audit.level, audit.findings.len()), (Level::P2, 0), "{audit:?}");
    server
        .execute(
            "create user ann identified by 'hunter2'; grant select, insert, update, delete on *.* to ann",
        )
        .await;
    let audit = MySqlStore::connect(&server.url_as("ann", "hunter2")).await.unwrap().audit().await.unwrap();
    assert!(audit.findings.iter().any(|finding| finding.text.contains("`PROCESS`")), "{audit:?}");
    let server = Server::start(&["log-bin", "sync-binlog=0", "innodb-flush-log-at-trx-commit=2"]);
    let audit = server.store().await.audit().await.unwrap();
    assert_eq!(audit.level, Level::None);
    for word in ["innodb_flush_log_at_trx_commit", "sync_binlog"] {
        assert!(audit.findings.iter().any(|finding| finding.text.contains(word)), "{word}: {audit:?}");
    }
}

#[tokio::test]
async fn the_audit_reports_a_fallback_to_asynchronous_replication() {
    let settings: &[_] = if is_mysql() {
        &[
            "plugin-load-add=semisync_source.so", "rpl-semi-sync-source-enabled=ON",
            "rpl-semi-sync-source-timeout=1",
        ]
    } else {
        &["rpl-semi-sync-master-enabled=ON", "rpl-semi-sync-master-timeout=1"]
    };
    // No replica acknowledges, so the server falls back to asynchronous replication.
    let server = Server::start(&[&["log-bin", "sync-binlog=1"], settings].concat());
    let audit = server.store().await.audit().await.unwrap();
    assert!(audit.findings[0].is_for_setup && audit.findings[0].text.contains("fallen back"), "{audit:?}");
}

#[tokio::test]
async fn a_server_without_tls_is_reported() {
    // MySQL generates its own certificate, and so does MariaDB since 11.4.
    let plain = Server::start(&[if is_mysql() { "tls-version=" } else { "skip-ssl" }]);
    let text = permanent_error(&plain.url().replace("disabled", "required")).await;
    assert!(text.contains("TLS"), "{text}");
}

#[tokio::test]
async fn a_store_from_a_pool_has_connections_of_its_own() {
    let server = Server::start(&[]);
    let pool = server.pool().await;
    let store = MySqlStore::from_pool(&pool);
    store.migrate().await.unwrap();
    let job = lease("job");
    assert!(matches!(store.acquire_one(&job).await, Ok(Acquired::Granted { .. })));
    // The store does not use the pool's own connections.
    pool.close().await;
    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
}

#[tokio::test]
async fn a_pool_that_selects_another_database_must_name_its_table() {
    let server = Server::start(&[]);
    server.execute("create database shop").await;
    let options = MySqlPoolOptions::new().after_connect(|connection, _| {
        Box::pin(async move { connection.execute(sqlx::raw_sql("use shop")).await.map(drop) })
    });
    let pool = options.connect(&server.url()).await.unwrap();
    let text = common::permanent_error(MySqlStore::from_pool(&pool).migrate().await);
    assert!(text.contains("database `shop`") && text.contains("use `app`"), "{text}");
    MySqlOptions::new().table("shop.lockattr_lock").unwrap().from_pool(&pool).migrate().await.unwrap();
}

//! What managed MySQL services do: backups, and proxies that lack the system tables.

use std::time::Duration;

use lockattr::Locker;
use lockattr::store::custom::Store;
use lockattr::store::{Level, MySqlStore};
use lockattr_runtime::store::StoreExt as _;
use sqlx::Executor as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::server::Server;
use crate::servers::proxy;
use crate::stores::common::{call_every_method, error_cause, lease};

#[tokio::test]
async fn a_renewal_that_a_backup_blocks_names_the_remedy() {
    let server = Server::start(&[]);
    let (store, job) = (server.store().await, lease("job"));
    assert_eq!(
        store.info().location.unwrap(),
        format!("mysql://{}/app (table lockattr_lock)", server.0.endpoint.address())
    );
    store.acquire_one(&job).await.unwrap();
    let mut dump = server.connection().await;
    dump.execute("lock tables lockattr_lock read local").await.unwrap();
    let error = store.renew(&job).await.unwrap_err();
    assert!(error_cause(&error).contains("--single-transaction"), "{error:?}");
}

#[tokio::test]
async fn missing_system_tables_become_a_finding() {
    const SCHEMA: &[u8] = b"information_schema.";
    let server = Server::start(&[]);
    server.store().await;
    let renaming = proxy::start(server.0.endpoint.address(), |client, server| async move {
        let (mut client, mut server) = (client.into_split(), server.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut server.0, &mut client.1).await });
        let mut bytes = Vec::with_capacity(1 << 16);
        while client.0.read_buf(&mut bytes).await? > 0 {
            for at in 0..bytes.len() {
                if bytes[..at].ends_with(SCHEMA) {
                    bytes[at] = b'x';
                }
            }
            server.1.write_all(&bytes).await?;
            bytes.clear();
        }
        std::io::Result::Ok(())
    });
    let store = MySqlStore::connect(&server.0.url_at(renaming.await.unwrap())).await.unwrap();
    call_every_method(&store).await.unwrap();
    let audit = store.audit().await.unwrap();
    assert!(audit.level == Level::None && audit.findings[0].text.contains("information_schema"), "{audit:?}");
}

#[tokio::test]
async fn the_audit_of_a_pool_finds_what_connecting_does() {
    let server = Server::start(&[]);
    server.store().await;
    let pool = server.pool().await;
    for (statements, words, is_retryable) in [
        ("set global read_only = 1", "read-only", true),
        ("set global read_only = 0; alter table lockattr_lock engine = MyISAM", "InnoDB", false),
        ("alter table lockattr_lock drop column label", "not a lockattr table", false),
        ("drop table lockattr_lock", "does not exist", false),
    ] {
        server.execute(statements).await;
        let open = async || Ok(MySqlStore::from_pool(&pool));
        let locker = Locker::connect_with(open, Duration::ZERO).await.unwrap();
        for error in [
            locker.require(Level::P2).await.unwrap_err(),
            MySqlStore::connect(&server.url()).await.unwrap_err(),
        ] {
            assert!(error.to_string().contains(words) && error.is_retryable() == is_retryable, "{error}");
        }
    }
}

#[tokio::test]
async fn a_changed_schema_is_reported_with_its_repair() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let before = store.audit().await.unwrap();
    for (change, words) in [
        ("modify granted_at datetime(3) not null, modify expires_at datetime", "microseconds"),
        ("drop primary key, add id bigint auto_increment primary key, add index (lock_key)", "lacks its"),
    ] {
        server.execute(&format!("alter table lockattr_lock {change}")).await;
        let audit = store.audit().await.unwrap();
        let finding = audit.findings.last().unwrap();
        assert!(audit.level == before.level && finding.text.contains(words), "{audit:?}");
        if change.contains("add id") {
            server.execute("alter table lockattr_lock drop column id").await;
        }
        server.execute(finding.text.split_once("run: ").unwrap().1).await;
        assert_eq!(store.audit().await.unwrap().findings, before.findings);
    }
}

#[tokio::test]
async fn a_key_with_two_rows_names_the_missing_primary_key() {
    let server = Server::start(&[]);
    let locker = Locker::new(server.store().await);
    locker.lock("job").await.unwrap().release().await.unwrap();
    let duplicate =
        "alter table lockattr_lock drop primary key; insert into lockattr_lock select * from lockattr_lock";
    server.execute(duplicate).await;
    let error = locker.lock("job").await.unwrap_err().to_string();
    assert!(error.contains("lacks its primary key") && error.contains("any other primary key"), "{error}");
}

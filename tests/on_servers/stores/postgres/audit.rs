//! What the audit says about a server.

use std::process::{Command, Stdio};

use lockattr::store::custom::Store as _;
use lockattr::store::{Level, PostgresStore, StoreError};

use super::server::Server;
use crate::servers;
use crate::stores::common;

#[tokio::test]
async fn the_audit_reports_settings_that_can_lose_grants() {
    let server = Server::start(&[]);
    let audit = server.store().await.audit().await.unwrap();
    assert_eq!((audit.level, audit.findings.len()), (Level::P2, 0), "{audit:?}");
    let server = Server::start(&["fsync=off", "synchronous_commit=off"]);
    let store = server.store().await;
    server.execute("alter table lockattr_lock set unlogged").await;
    let audit = store.audit().await.unwrap();
    assert_eq!(audit.level, Level::None);
    for word in ["fsync", "unlogged"] {
        assert!(audit.findings.iter().any(|finding| finding.text.contains(word)), "{word}: {audit:?}");
    }
    // With `local`, a commit does not wait for the synchronous replica.
    let server = Server::start(&["synchronous_commit=local", "synchronous_standby_names=replica"]);
    let audit = server.store().await.audit().await.unwrap();
    assert!(audit.findings[0].is_for_setup && audit.findings[0].text.contains("`local`"), "{audit:?}");
}

#[tokio::test]
async fn the_audit_does_not_count_backups_or_change_capture_as_replicas() {
    let server = Server::start(&["wal_level=logical"]);
    // With a grace period, a replica would not lower the level.
    let url = format!("{}&lockattr_migrate=true&lockattr_grace=0", server.url());
    let store = PostgresStore::connect(&url).await.unwrap();

    let (place, mut readers) = (&server.0.endpoint, Vec::new());
    for (program, name, options, level) in [
        ("pg_recvlogical", "capture", "--dbname=postgres --slot=s --create-slot --start --file=-", Level::P2),
        ("pg_receivewal", "pg_basebackup", "--directory=.", Level::P2),
        ("pg_receivewal", "replica", "--directory=.", Level::None),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let mut reader = Command::new(servers::postgres::binary_path(program).unwrap());
        reader.args(["--host=127.0.0.1", "--username=postgres", "--no-loop"]).args(options.split(' '));
        reader.arg(format!("--port={}", place.port)).env("PGAPPNAME", name).current_dir(directory.path());
        // Each of these processes exits when the server stops.
        readers.push((reader.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap(), directory));

        let reading = format!(
            "select 1 from pg_stat_replication where application_name = '{name}' and state = 'streaming'"
        );
        common::eventually(async || match server.execute(&reading).await.len() {
            0 => Err(StoreError::refused("nobody reads")),
            _ => Ok(()),
        })
        .await;

        let audit = store.audit().await.unwrap();
        assert_eq!(audit.level, level, "{name}: {audit:?}");
    }

    drop(server);
    for (mut reader, _) in readers {
        reader.wait().unwrap();
    }
}

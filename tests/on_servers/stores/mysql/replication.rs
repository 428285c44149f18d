//! The binary log, and a semi-synchronous primary whose replica is down.

use std::time::Duration;

use lockattr::store::custom::Store;
use lockattr::store::{Level, MySqlStore};
use lockattr_runtime::store::StoreExt as _;
use tokio::time::timeout;

use super::server::Server;
use crate::servers::mariadb::is_mysql;
use crate::stores::common::{lease, must_acquire};

/// A primary that exposes a commit before it is acknowledged, and the prefix of its settings.
async fn primary(timeout_ms: u32) -> (Server, MySqlStore, &'static str) {
    let (settings, prefix): (&[_], _) = if is_mysql() {
        (&["plugin-load-add=semisync_source.so"], "rpl_semi_sync_source")
    } else {
        (&[], "rpl_semi_sync_master")
    };
    let server = Server::start(&[&["log-bin", "sync-binlog=1"], settings].concat());
    let store = server.store().await;
    server
        .execute(&format!(
            "set global {prefix}_timeout = {timeout_ms}, global {prefix}_wait_point = AFTER_COMMIT; \
             set global {prefix}_enabled = 1"
        ))
        .await;
    (server, store, prefix)
}

#[tokio::test]
async fn a_retry_does_not_accept_an_unacknowledged_grant() {
    let (server, store, prefix) = primary(3_600_000).await;
    let audit = store.audit().await.unwrap();
    assert_eq!(audit.level, Level::P2, "{audit:?}");
    // With it, killing any waiting commit lets the others of its group succeed without a replica.
    assert!(!format!("{audit:?}").contains("AFTER_SYNC"), "{audit:?}");
    let job = lease("job");
    // The record exists, so that the grant is the first write that waits.
    server.execute("set sql_log_bin = 0; insert into lockattr_lock (lock_key, token, ttl_us, granted_at, idle_since, \
                 host, pid, label) values ('job', 0, 0, '2020-01-01', '2020-01-01', '', 0, '')").await;
    let is_visible = async {
        while server.execute("select 1 from lockattr_lock where owner is not null").await.is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        response = store.acquire_one(&job) => panic!("{response:?}"),
        () = is_visible => {}
    }
    let retry = timeout(Duration::from_secs(2), store.acquire_one(&job)).await;
    assert!(!matches!(retry, Ok(Ok(_))), "{retry:?}");
    server.execute(&format!("set global {prefix}_enabled = 0")).await;
    must_acquire(&store, &job).await;
}

#[tokio::test]
async fn a_short_semi_sync_timeout_grants_without_a_replica_and_is_reported() {
    let (_server, store, _) = primary(200).await;
    let audit = store.audit().await.unwrap();
    assert!(
        audit.findings.iter().any(|finding| finding.is_for_setup && finding.text.contains("_timeout")),
        "{audit:?}"
    );
    must_acquire(&store, &lease("job")).await;
}

/// MariaDB would log it as rows, which are larger, or warn that it is unsafe.
#[tokio::test]
async fn a_batched_update_reads_no_system_variable() {
    let server = Server::start(&["log-bin"]);
    server.execute("set global log_output = 'TABLE', global general_log = 1").await;
    let log = "select cast(argument as char) as statement from mysql.general_log";
    for update in server.batched_updates(log, "statement").await {
        assert!(!update.contains("@@"), "{update}");
    }
}

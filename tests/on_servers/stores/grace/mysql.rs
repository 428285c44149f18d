//! The promotion of a MariaDB or MySQL replica.

use std::net::Ipv4Addr;
use std::time::Duration;

use lockattr::store::MySqlStore;
use lockattr::store::custom::{ListRequest, Store};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, MySqlConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{
    Holders, assert_grace, assert_no_grace, assert_rare_calls_meet_grace, audit_text, connect,
    make_rare_calls, wait_until,
};
use crate::servers::mariadb::{MariaDb, is_mysql};
use crate::servers::pair::Pair;
use crate::servers::{Program as _, Server};

const MARKER: &str = "select 1 from lockattr_lock where lock_key = x'01736572766572'";

/// Runs `statements` as the superuser, and returns whether they succeed with a row.
async fn has_row(server: &Server, statements: &str) -> bool {
    let mut admin =
        MySqlConnection::connect(&MariaDb::default().url(server.endpoint.address())).await.unwrap();
    admin
        .fetch_all(sqlx::raw_sql(AssertSqlSafe(statements.to_owned())))
        .await
        .is_ok_and(|rows| !rows.is_empty())
}

/// A pair whose replica has the marker, and the URL of a user with only the documented privileges.
async fn start_pair() -> (Pair, String) {
    let pair = Pair::mysql().unwrap();
    let replicas = "select 1 from information_schema.processlist where command like 'Binlog Dump%'";
    wait_until(async || has_row(&pair.primary, replicas).await).await;
    MySqlStore::connect(&pair.primary.url()).await.unwrap();
    let user = "create user locks; grant select, insert, update, delete on lockattr_lock to locks; select 1";
    assert!(has_row(&pair.primary, user).await);
    let url = pair.primary.url().replace("root@", "locks@");
    assert_no_grace(&url).await;
    wait_until(async || has_row(&pair.replica, MARKER).await).await;
    (pair, url)
}

#[tokio::test]
async fn holders_stop_before_a_promoted_replica_grants_their_keys() {
    let (mut pair, url) = start_pair().await;
    let text = audit_text(&MySqlStore::connect(&pair.primary.url()).await.unwrap()).await;
    assert!(text.contains("tickets, pauses"), "{text}");

    let locker = connect(&url).await;
    pair.stop_replication().unwrap();
    let holders = Holders::of_each_kind(&locker).await;
    pair.fail_over_in_place().unwrap();
    assert_grace(&url).await;

    let store = MySqlStore::connect(&url).await.unwrap();
    assert_eq!(store.list(ListRequest::new("", None, 10)).await.unwrap(), []);
    store.collect(Duration::ZERO, 10).await.unwrap();
    assert!(has_row(&pair.replica, MARKER).await);
    holders.assert_stopped_before(&connect(&url).await).await;
}

#[tokio::test]
async fn only_a_long_semi_sync_timeout_makes_the_marker_needless() {
    let (pair, url) = start_pair().await;
    let role = if is_mysql() { "source" } else { "master" };
    if is_mysql() {
        has_row(&pair.primary, "install plugin rpl_semi_sync_source soname 'semisync_source.so'").await;
    }
    // The replica acknowledges nothing, so the first timeout makes all later commits asynchronous.
    has_row(
        &pair.primary,
        &format!("set global rpl_semi_sync_{role}_timeout = 1, global rpl_semi_sync_{role}_enabled = 1"),
    )
    .await;
    assert_no_grace(&url).await;
    assert!(has_row(&pair.primary, MARKER).await);

    has_row(&pair.primary, &format!("set global rpl_semi_sync_{role}_timeout = 3600000")).await;
    assert_no_grace(&url).await;
    assert!(!has_row(&pair.primary, MARKER).await);
}

#[tokio::test]
async fn a_lone_server_gets_no_marker_and_no_grace_period() {
    let mut server = Server::start(MariaDb::with(&["log-bin", "server-id=1"]).migrating()).unwrap();
    let holders = Holders::exclusive(&connect(&server.url()).await).await;
    server.kill().unwrap();
    server.restart_as(MariaDb::with(&["log-bin", "server-id=2"])).unwrap();
    assert_no_grace(&server.url()).await;
    assert!(!has_row(&server, MARKER).await);
    holders.assert_kept_against(&connect(&server.url()).await).await;
}

/// The URL of a proxy that shows Galera's provider among the server's variables, and `wsrep_on` only if it has a value.
async fn url_with_galera_provider(server: &Server, wsrep_on: Option<&str>) -> String {
    let table = format!("{}_schema.global_variables", if is_mysql() { "performance" } else { "information" });
    let view = format!(
        "(select lower(variable_name) as variable_name, variable_value from {table} where variable_name not like \
         'wsrep%' union all select 'wsrep_provider', 'libgalera_smm.so'{}) v",
        wsrep_on.map_or_default(|value| format!(" union all select 'wsrep_on', '{value}'"))
    );
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (url, upstream) = (server.url_at(listener.local_addr().unwrap()), server.endpoint.address());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut requests, mut to_client) = client.into_split();
            let (mut responses, mut to_server) = TcpStream::connect(upstream).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });
            let (table, view) = (table.clone(), view.clone());
            tokio::spawn(async move {
                // A packet begins with three bytes of length and its number. A query is the first, of type 3.
                while let Ok(head) = requests.read_u32_le().await {
                    let mut body = vec![0; usize::try_from(head & 0xff_ffff).unwrap()];
                    requests.read_exact(&mut body).await?;
                    if head >> 24 == 0 && body[0] == 3 {
                        let query = String::from_utf8(body).unwrap().replace(&table, &view);
                        body = query.replace("show variables", &format!("select * from {view}")).into_bytes();
                    }
                    let head = (head & 0xff00_0000) | u32::try_from(body.len()).unwrap();
                    to_server.write_all(&[&head.to_le_bytes()[..], &body[..]].concat()).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    url
}

#[tokio::test]
async fn another_node_of_a_cluster_starts_no_grace_period() {
    let (pair, url) = start_pair().await;
    // Percona, MariaDB Galera, and a MariaDB that only has Galera installed.
    for (wsrep_on, id) in [(None, 11), (Some("ON"), 12), (Some("OFF"), 13)] {
        assert_no_grace(&url).await;
        assert!(has_row(&pair.primary, &format!("set global server_id = {id}; {MARKER}")).await);
        let node = url_with_galera_provider(&pair.primary, wsrep_on).await;
        if wsrep_on == Some("OFF") {
            assert_grace(&node).await;
        } else {
            assert_no_grace(&node).await;
        }
    }
}

#[tokio::test]
async fn a_holder_reads_only_the_marker() {
    let (pair, url) = start_pair().await;
    let _guard = connect(&url).await.lock("k").acquire().await.unwrap();
    assert!(
        has_row(&pair.primary, "set global log_output = 'TABLE', global general_log = 1; select 1").await
    );
    let logged =
        |tag| format!("select 1 from mysql.general_log where argument like concat('%lockattr: ', '{tag}%')");
    wait_until(async || has_row(&pair.primary, &format!("{} limit 2, 1", logged("epoch"))).await).await;
    assert!(!has_row(&pair.primary, &logged("marker")).await);
}

#[tokio::test]
async fn a_promotion_behind_an_open_connection_is_noticed() {
    let (pair, url) = start_pair().await;
    let promote = async || assert!(has_row(&pair.primary, "set global server_id = 7; select 1").await);
    assert_rare_calls_meet_grace(&url, promote).await;
    assert!(!has_row(&pair.primary, "select 1 from lockattr_lock where lock_key like '%late%'").await);
}

#[tokio::test]
async fn a_rare_call_carries_its_check() {
    let (pair, url) = start_pair().await;
    let locker = connect(&url).await;
    locker.lock("first").run(async |_| ()).await.unwrap();
    assert!(
        has_row(&pair.primary, "set global log_output = 'TABLE', global general_log = 1; select 1").await
    );

    make_rare_calls(&locker).await;
    // A holder's own check may come just before a call.
    let guards =
        "select 1 from mysql.general_log where argument like concat('%lockattr: ', 'guard%') limit 3, 1";
    assert!(has_row(&pair.primary, guards).await);
}

#[tokio::test]
async fn the_audit_claims_no_grace_period_for_a_replica_beside_a_cluster() {
    let (pair, _) = start_pair().await;
    for (wsrep_on, is_protected) in [(None, false), (Some("ON"), false), (Some("OFF"), true)] {
        let url = url_with_galera_provider(&pair.primary, wsrep_on).await;
        let text = audit_text(&MySqlStore::connect(&url).await.unwrap()).await;
        assert_eq!(text.contains("can cancel holders"), is_protected, "{text}");
        assert_eq!(text.contains("no grace period follows"), !is_protected, "{text}");
    }
}

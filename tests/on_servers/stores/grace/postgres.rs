//! The promotion of a PostgreSQL standby.

use std::time::Duration;

use lockattr::Locker;
use lockattr::store::PostgresStore;
use lockattr::store::custom::{ListRequest, Store};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};
use tokio::task::JoinSet;

use super::relay::Relay;
use super::{
    Holders, assert_grace, assert_no_grace, assert_rare_calls_meet_grace, audit_text, connect,
    impatient_locker, make_rare_calls, wait_until, with_parameter,
};
use crate::servers::pair::Pair;
use crate::servers::postgres::{PgBouncer, Postgres};
use crate::servers::{Program as _, Server, proxy};

const MARKER: &str = "select from lockattr_lock where lock_key like E'\\x01server:%'";
/// Makes the server look promoted, without ending its sessions.
const CHANGE_TIMELINE: &str = "alter function pg_walfile_name rename to hidden; \
    create function pg_catalog.pg_walfile_name(pg_lsn) returns text language sql as $$ select '00000002' $$";

/// Runs `statements` as the superuser, and returns whether they succeed with a row.
async fn has_row(server: &Server, statements: &str) -> bool {
    let mut admin = PgConnection::connect(&Postgres::default().url(server.endpoint.address())).await.unwrap();
    admin
        .fetch_all(sqlx::raw_sql(AssertSqlSafe(statements.to_owned())))
        .await
        .is_ok_and(|rows| !rows.is_empty())
}

/// The server must log its statements.
fn count_in_log(server: &Server, text: &str) -> usize {
    std::fs::read_to_string(server.endpoint.directory.join("log")).unwrap().matches(text).count()
}

fn count_checks(server: &Server) -> usize {
    count_in_log(server, "lockattr: marker") + count_in_log(server, "lockattr: epoch")
}

/// A pair whose standby has the marker.
async fn start_pair() -> Pair {
    let pair = Pair::postgres().unwrap();
    wait_until(async || {
        has_row(&pair.primary, "select from pg_stat_replication where state = 'streaming'").await
    })
    .await;
    assert_no_grace(&pair.primary.url()).await;
    wait_until(async || has_row(&pair.replica, MARKER).await).await;
    pair
}

fn url_of_both(Pair { primary, replica, .. }: &Pair) -> String {
    let (first, second) = (primary.endpoint.address(), replica.endpoint.address());
    primary.url().replace(&first.to_string(), &format!("{first},{second}"))
}

#[tokio::test]
async fn holders_stop_before_a_promoted_standby_grants_their_keys() {
    let mut pair = start_pair().await;
    let url = url_of_both(&pair);
    let locker = connect(&url).await;
    pair.stop_replication().unwrap();
    let holders = Holders::of_each_kind(&locker).await;
    pair.fail_over().unwrap();
    assert_grace(&url).await;
    holders.assert_stopped_before(&connect(&url).await).await;
}

#[tokio::test]
async fn holders_stop_if_a_promoted_standby_rejects_their_renewals() {
    let mut pair = start_pair().await;
    let holders = Holders::of_each_kind(&connect(&url_of_both(&pair)).await).await;
    let constraint =
        "alter table lockattr_lock add constraint only_marker check (lock_key like E'\\x01%') not valid";
    assert!(has_row(&pair.primary, &format!("{constraint}; select 1")).await);
    wait_until(async || {
        has_row(&pair.replica, "select from pg_constraint where conname = 'only_marker'").await
    })
    .await;
    pair.fail_over().unwrap();
    holders.assert_lost_as_unconfirmed().await;
}

#[tokio::test]
async fn operators_neither_wait_nor_meet_the_marker() {
    let mut pair = start_pair().await;
    let store = PostgresStore::connect(&pair.primary.url()).await.unwrap();
    let audit = store.audit().await.unwrap();
    assert!(format!("{audit:?}").contains("tickets, pauses"), "{audit:?}");

    pair.fail_over().unwrap();
    let url = with_parameter(&pair.replica.url(), "lockattr_grace=3000");
    assert_grace(&url).await;
    let store = PostgresStore::connect(&url).await.unwrap();
    let listed = store.list(ListRequest::new("", None, 10).with_recent_runs(Duration::MAX)).await.unwrap();
    assert!(listed.iter().all(|record| &*record.key == "impatient"), "{listed:?}");
    store.collect(Duration::ZERO, 10).await.unwrap();
    assert!(has_row(&pair.replica, MARKER).await);
}

#[tokio::test]
async fn a_former_primary_is_rejected_while_its_successor_is_up_or_has_just_been() {
    let mut pair = start_pair().await;
    let url = with_parameter(&url_of_both(&pair), "lockattr_grace=1");
    pair.fail_over().unwrap();
    let waiter = connect(&url).await;
    let holders = Holders::exclusive(&connect(&url).await).await;

    pair.primary.restart().unwrap();
    holders.assert_kept_against(&connect(&url).await).await;

    pair.replica.kill().unwrap();
    let error = waiter.lock("one").wait(Duration::from_secs(2)).acquire().await.unwrap_err().to_string();
    assert!(error.contains("former primary"), "{error}");
    pair.replica.restart().unwrap();
    holders.assert_kept_against(&waiter).await;
}

#[tokio::test]
async fn a_standby_that_is_promoted_for_a_drill_is_ignored() {
    let pair = start_pair().await;
    assert!(has_row(&pair.replica, "select pg_promote()").await);
    let holders = Holders::exclusive(&connect(&pair.primary.url()).await).await;
    holders.assert_kept_against(&connect(&url_of_both(&pair)).await).await;
}

#[tokio::test]
async fn a_lone_server_gets_no_marker_no_grace_period_and_no_polling() {
    let mut server = Server::start(Postgres::with(&["fsync=off", "log_statement=all"]).migrating()).unwrap();
    assert_no_grace(&server.url()).await;
    server.kill().unwrap();
    server.restart().unwrap();
    assert_no_grace(&server.url()).await;

    let _holders = Holders::exclusive(&connect(&server.url()).await).await;
    let before = count_checks(&server);
    tokio::time::sleep(Duration::from_millis(3500)).await;
    assert!(before > 0 && count_checks(&server) == before && !has_row(&server, MARKER).await);
}

#[tokio::test]
async fn a_burst_of_first_calls_shares_its_checks() {
    let server = Server::start(Postgres::with(&["fsync=off", "log_statement=all"]).migrating()).unwrap();
    let address = proxy::with_latency(server.endpoint.address(), Duration::from_millis(20)).await.unwrap();
    let locker = connect(&server.url_at(address)).await;
    let calls: JoinSet<_> =
        (0..300).map(|number| locker.lock(format!("k{number}")).run(async |_| ())).collect();
    for result in calls.join_all().await {
        result.unwrap();
    }
    assert!(count_checks(&server) < 30, "{}", count_checks(&server));
}

#[tokio::test]
async fn a_synchronous_standby_needs_no_grace_period() {
    let mut pair = start_pair().await;
    has_row(&pair.primary, "alter system set synchronous_standby_names = '*'").await;
    pair.primary.reload().unwrap();
    wait_until(async || {
        has_row(&pair.primary, "select from pg_stat_replication where sync_state = 'sync'").await
    })
    .await;
    let holders = Holders::exclusive(&connect(&pair.primary.url()).await).await;
    assert!(!has_row(&pair.primary, MARKER).await);

    pair.fail_over_in_place().unwrap();
    assert_no_grace(&pair.primary.url()).await;
    holders.assert_kept_against(&connect(&pair.primary.url()).await).await;
}

#[tokio::test]
async fn a_marker_from_another_cluster_starts_no_grace_period() {
    let server = Server::start(Postgres::with(&["fsync=off"]).migrating()).unwrap();
    assert_no_grace(&server.url()).await;
    let restore = "insert into lockattr_lock (lock_key, token, ttl_us, granted_at, idle_since, host, pid, label) \
                   values (E'\\x01server:1', 0, 10000000, now(), now() + interval '1 day', '', 7, '') returning 1";
    assert!(has_row(&server, restore).await);
    assert_no_grace(&server.url()).await;
}

#[tokio::test]
async fn a_denied_or_failing_function_turns_the_protection_off_and_the_audit_says_so() {
    let pair = start_pair().await;
    let setup = "create role app login; grant select, insert, update, delete on lockattr_lock to app; select";
    assert!(has_row(&pair.primary, setup).await);
    let url = pair.primary.url().replace("postgres@", "app@");

    for (damage, repair) in [
        ("", ""),
        (
            "revoke execute on function pg_control_system from public",
            "grant execute on function pg_control_system to public",
        ),
        // As on Aurora.
        (
            "alter function pg_current_wal_lsn rename to hidden; \
             create function pg_catalog.pg_current_wal_lsn() returns pg_lsn language plpgsql as \
             $$ begin raise 'unsupported' using errcode = '55000'; end $$",
            "",
        ),
    ] {
        assert!(has_row(&pair.primary, &format!("{damage}; select")).await);
        let store = PostgresStore::connect(&url).await.unwrap();
        Locker::new(store.clone()).lock("k").run(async |_| ()).await.unwrap();
        let text = audit_text(&store).await;
        assert_eq!(text.contains("no grace period"), !damage.is_empty(), "{damage}: {text}");
        has_row(&pair.primary, repair).await;
    }
}

#[tokio::test]
async fn a_holder_reads_only_the_marker() {
    let pair = start_pair().await;
    assert!(has_row(&pair.primary, "alter role postgres set log_statement = 'all'; select").await);
    for url in [pair.primary.url(), url_of_both(&pair)] {
        let guard = connect(&url).await.lock("k").acquire().await.unwrap();
        let counts = || ["lockattr: marker", "lockattr: epoch"].map(|tag| count_in_log(&pair.primary, tag));
        let [full, brief] = counts();
        wait_until(async || counts()[1] >= brief + 3).await;
        assert_eq!(counts()[0], full);
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn a_promotion_behind_an_open_connection_is_noticed() {
    let pair = start_pair().await;
    let promote = async || assert!(has_row(&pair.primary, &format!("{CHANGE_TIMELINE}; select")).await);
    assert_rare_calls_meet_grace(&pair.primary.url(), promote).await;
    assert!(!has_row(&pair.primary, "select from lockattr_lock where lock_key like '%late%'").await);
}

#[tokio::test]
async fn a_rare_call_carries_its_check() {
    let pair = start_pair().await;
    assert!(has_row(&pair.primary, "alter role postgres set log_statement = 'all'; select").await);
    let locker = connect(&pair.primary.url()).await;
    // Enough for the connection to prepare its statements.
    for _ in 0..20 {
        locker.lock("first").run(async |_| ()).await.unwrap();
    }

    let before = ["lockattr: guard", "lockattr: marker"].map(|tag| count_in_log(&pair.primary, tag));
    make_rare_calls(&locker).await;
    // A holder's own check may come just before a call.
    assert!(count_in_log(&pair.primary, "lockattr: guard") >= before[0] + 4);
    assert_eq!(count_in_log(&pair.primary, "lockattr: marker"), before[1]);
}

#[tokio::test]
async fn a_retry_after_a_connection_error_is_not_granted_in_the_grace_period() {
    let pair = start_pair().await;
    let locker = impatient_locker(&pair.primary.url()).await;
    let others = "from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()";
    assert!(
        has_row(&pair.primary, &format!("{CHANGE_TIMELINE}; select pg_terminate_backend(pid) {others}"))
            .await
    );
    wait_until(async || !has_row(&pair.primary, &format!("select {others}")).await).await;

    let error = locker.lock("second").wait(Duration::from_secs(3)).acquire().await.unwrap_err().to_string();
    assert!(error.contains("grace period"), "{error}");
    assert!(
        !has_row(&pair.primary, "select from lockattr_lock where lock_key like '%second' and token > 0")
            .await
    );
}

#[tokio::test]
async fn the_audit_notes_a_standby_that_commits_do_not_wait_for() {
    let pair = start_pair().await;
    let _second =
        Server::start(Postgres::standby_of(Postgres::default().url(pair.primary.endpoint.address())))
            .unwrap();
    let setup = "create role app login; grant select, insert, update, delete on lockattr_lock to app; select";
    assert!(has_row(&pair.primary, setup).await);
    let store = PostgresStore::connect(&pair.primary.url().replace("postgres@", "app@")).await.unwrap();
    let both = "select from pg_stat_replication where state = 'streaming' offset 1";
    wait_until(async || has_row(&pair.primary, both).await).await;

    for (names, is_noted) in [("*", true), ("2(*)", false), ("ANY 1 (*)", true), ("first 2 (*)", false)] {
        has_row(&pair.primary, &format!("alter system set synchronous_standby_names = '{names}'")).await;
        pair.primary.reload().unwrap();
        let is_set = format!("select where current_setting('synchronous_standby_names') = '{names}'");
        wait_until(async || has_row(&pair.primary, &is_set).await).await;
        wait_until(async || audit_text(&store).await.contains("no grace period follows") == is_noted).await;
    }
}

mod release_check {
    use super::*;

    #[tokio::test]
    async fn a_primary_vanishes_without_closing_its_connections() {
        let mut pair = start_pair().await;
        let relay = Relay::start(pair.primary.endpoint.address()).await;
        let url = pair.primary.url_at(relay.address);
        let locker = connect(&url).await;
        pair.stop_replication().unwrap();
        let holders = Holders::of_each_kind(&locker).await;
        relay.switch_to(pair.replica.endpoint.address());
        pair.fail_over().unwrap();
        holders.assert_stopped_before(&connect(&url).await).await;
    }

    /// After a failed login, the holder's pooler keeps it out for fifteen seconds.
    #[tokio::test]
    async fn each_host_has_its_own_pooler() {
        let mut pair = start_pair().await;
        let poolers =
            [(); 2].map(|()| Server::start(PgBouncer::new(pair.primary.endpoint.address())).unwrap());
        let locker = connect(&poolers[0].url()).await;
        locker.lock("first").run(async |_| ()).await.unwrap();
        wait_until(async || has_row(&pair.replica, &format!("{MARKER} and ttl_us = 20000000")).await).await;

        pair.stop_replication().unwrap();
        let holders = Holders::of_each_kind(&locker).await;
        pair.primary.kill().unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
        pair.fail_over_in_place().unwrap();
        holders.assert_stopped_before(&connect(&poolers[1].url()).await).await;
    }

    #[tokio::test]
    async fn a_deliberate_failback_is_accepted_after_a_minute() {
        let mut pair = start_pair().await;
        pair.fail_over().unwrap();
        let locker = connect(&url_of_both(&pair)).await;
        pair.replica.kill().unwrap();
        pair.primary.restart().unwrap();
        assert!(locker.lock("k").acquire().await.is_err());
        locker.lock("k").wait(Duration::from_secs(120)).run(async |_| ()).await.unwrap();
    }
}

//! SQL servers whose synchronous standby is down.

use lockattr::store::custom::Store;
use lockattr::store::{MySqlStore, PostgresStore, StoreError};
use lockattr_runtime::store::StoreExt as _;
use tokio::task::JoinSet;

use super::common::{error_cause, eventually, lease, must_acquire};

/// `fresh` simulates a process that starts during the outage.
async fn no_further_session_is_left_waiting<S: Store + Clone>(
    [store, fresh]: [S; 2],
    set_standby_away: impl AsyncFn(bool),
    waiting: impl AsyncFn() -> usize,
) {
    // MariaDB can still list a query whose result it has sent. Such a session goes away, unlike a stuck one.
    let five_are_stuck = async || match waiting().await {
        5 => Ok(()),
        count => Err(StoreError::refused(format!("{count} sessions are waiting"))),
    };

    must_acquire(&store, &lease("before")).await;
    set_standby_away(true).await;
    // Further requests would share the fifth one's batch, and so its session.
    let requests = (0..5).map(|n| {
        let store = store.clone();
        async move { store.acquire_one(&lease(&format!("stuck:{n}"))).await.unwrap_err() }
    });
    requests.collect::<JoinSet<_>>().join_all().await;
    eventually(&five_are_stuck).await;
    for store in [&store, &fresh] {
        let error = store.acquire_one(&lease("more")).await.unwrap_err();
        eventually(&five_are_stuck).await;
        assert!(!error.is_unknown() && error_cause(&error).contains("synchronous standby"), "{error:?}");
        assert!(
            error_cause(&error).contains("standby; if a failover has replaced this server, stop it"),
            "{error:?}"
        );
        store.inspect("before").await.unwrap().unwrap();
    }
    set_standby_away(false).await;
    eventually(async || store.acquire_one(&lease("after")).await).await;
}

#[tokio::test]
async fn stuck_commits_do_not_pile_up_sessions_on_postgres() {
    let server = super::postgres::server::Server::start(&[
        "fsync=off", "synchronous_standby_names=away", "synchronous_commit=local",
    ]);
    let stores = [server.store().await, PostgresStore::connect(&server.url()).await.unwrap()];
    // A trigger takes effect at once, unlike a reload of the configuration.
    let set_away = async |is_away| {
        let statements = if is_away {
            "create function sync() returns trigger language plpgsql as \
             $$ begin perform set_config('synchronous_commit', 'on', true); return new; end $$; \
             create trigger sync before insert on lockattr_lock for each row execute function sync()"
        } else {
            "select pg_terminate_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'; \
             drop trigger sync on lockattr_lock"
        };
        server.execute(statements).await;
    };
    let waiting =
        async || server.execute("select 1 from pg_stat_activity where wait_event = 'SyncRep'").await.len();
    no_further_session_is_left_waiting(stores, set_away, waiting).await;
}

#[tokio::test]
async fn stuck_commits_do_not_pile_up_sessions_on_mariadb() {
    let server =
        super::mysql::server::Server::start(&["log-bin=binlog", "rpl-semi-sync-master-timeout=3600000"]);
    let stores = [server.store().await, MySqlStore::connect(&server.url()).await.unwrap()];
    let set_away = async |is_away| {
        server.execute(&format!("set global rpl_semi_sync_master_enabled = {is_away}")).await;
    };
    let sessions =
        "select 1 from information_schema.processlist where command = 'Query' and id <> connection_id()";
    no_further_session_is_left_waiting(stores, set_away, async || server.execute(sessions).await.len()).await;
}

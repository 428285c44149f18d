//! A SQL server shows a commit before its synchronous replica has it. A retried release must not take that for a
//! recorded success, which a failover would then lose in silence.

use std::time::Duration;

use lockattr::lease::RecordState;
use lockattr::store::custom::{Lease, Released, Store};
use lockattr_runtime::store::StoreExt as _;
use tokio::time::{sleep, timeout};

use super::common::{TTL, eventually, lease, must_acquire, owner_with_version};

/// The leases of a job with `rerun_failed`, of one without, and of one with only a minimum hold.
fn successes() -> [(Lease, Option<Duration>); 3] {
    [(8, None), (9, None), (4, Some(TTL))].map(|(version, min_hold)| {
        let mut run = lease(&format!("job:{version}"));
        run.owner = owner_with_version(version);
        run.once_per = min_hold.is_none().then_some(Duration::from_secs(365 * 24 * 3600));
        run.is_success = true;
        (run, min_hold)
    })
}

/// `end_waits` ends the sessions that wait for the replica, which makes their commits visible.
async fn a_retry_waits_for_the_replica(
    store: impl Store,
    set_replica_away: impl AsyncFn(bool),
    end_waits: impl AsyncFn(),
) {
    for (run, min_hold) in successes() {
        must_acquire(&store, &run).await;
        set_replica_away(true).await;

        let is_visible = async {
            while matches!(store.inspect(&run.key).await.unwrap().unwrap().state, RecordState::Held { .. }) {
                end_waits().await;
                sleep(Duration::from_millis(20)).await;
            }
        };
        let first = async {
            store.release_one(&run, min_hold).await.unwrap_err();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = first => {}
            () = is_visible => {}
        }

        let retry = timeout(Duration::from_secs(2), store.release_one(&run, min_hold)).await;
        assert!(retry.is_err(), "{}: {retry:?}", run.key);

        set_replica_away(false).await;
        assert_eq!(
            eventually(async || store.release_one(&run, min_hold).await).await,
            Released::AlreadyReleased
        );
    }
}

#[tokio::test]
async fn on_postgres() {
    let server = super::postgres::server::Server::start(&[
        "fsync=off", "synchronous_standby_names=away", "synchronous_commit=local",
    ]);
    let store = server.store().await;
    // A trigger takes effect at once, unlike a reload of the configuration.
    server
        .execute(
            "create table away (); create function sync() returns trigger language plpgsql as $$ begin \
             perform set_config('synchronous_commit', 'on', true) from away; return new; end $$; \
             create trigger sync before update on lockattr_lock for each row execute function sync()",
        )
        .await;

    let end_waits = async || {
        server
            .execute("select pg_terminate_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'")
            .await;
    };
    let set_away = async |is_away| {
        server.execute(if is_away { "insert into away default values" } else { "delete from away" }).await;
        end_waits().await;
    };
    a_retry_waits_for_the_replica(store, set_away, &end_waits).await;
}

#[tokio::test]
async fn on_mariadb() {
    // With rows, a statement that changes nothing is not logged, and so waits for no replica.
    let server = super::mysql::server::Server::start(&[
        "log-bin=binlog", "binlog-format=ROW", "rpl-semi-sync-master-timeout=3600000",
    ]);
    let set_away = async |is_away| {
        server.execute(&format!("set global rpl_semi_sync_master_enabled = {is_away}")).await;
    };
    // With the default wait point, a waiting commit is visible already.
    a_retry_waits_for_the_replica(server.store().await, set_away, async || ()).await;
}

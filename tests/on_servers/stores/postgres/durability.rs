//! Writes survive a crash although the session's `synchronous_commit` is off.

use std::time::Duration;

use lockattr::lease::RecordState;
use lockattr::store::custom::Store as _;
use lockattr::store::{Level, PostgresStore};
use lockattr::{Guard, Locker};
use sqlx::Row as _;
use tokio::task::JoinSet;

use super::server::Server;
use crate::servers::{self, postgres::PgBouncer};
use crate::stores::common::{TTL, lease, must_acquire};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// A server whose table `commits` shows the setting with which each key's last change was committed.
async fn recording_server(setting: &str) -> Server {
    let server = Server::start(&["fsync=off", &format!("synchronous_commit={setting}")]);
    server.store().await;
    server
        .execute(
            "create role ann login; grant all on lockattr_lock to ann; create table commits (key text, setting text);
             create function record() returns trigger security definer language plpgsql as $$ begin
               insert into commits values (new.lock_key, current_setting('synchronous_commit')); return null; end $$;
             create constraint trigger record after insert or update on lockattr_lock initially deferred
               for each row execute function record()",
        )
        .await;
    server
}

async fn settings_of(server: &Server, condition: &str) -> Vec<String> {
    let rows = server.execute(&format!("select distinct setting from commits where {condition}")).await;
    rows.iter().map(|row| row.get(0)).collect()
}

async fn write_in_every_way(store: PostgresStore) {
    let (job, locker) = (lease("renewed"), Locker::new(store.clone()));
    must_acquire(&store, &job).await;
    store.renew(&job).await.unwrap();
    for request in [
        locker.lock("plain"),
        locker.lock("readers").read(true),
        locker.lock("permits").permits(2),
        locker.lock_many(["a", "b"]),
        locker.lock("kept").min_hold(TTL),
        locker.lock("job").once_per(YEAR).rerun_failed(true),
    ] {
        let guard = request.acquire().await.unwrap();
        guard.mark_success();
        guard.release().await.unwrap();
    }
    let batched: JoinSet<_> =
        (0..100).map(|n| locker.lock(format!("batched:{n}")).run(async |_| ())).collect();
    assert!(batched.join_all().await.iter().all(Result::is_ok));
    assert!(locker.lock("renewed").wait(Duration::from_millis(200)).acquire().await.unwrap_err().is_busy());
}

#[tokio::test]
async fn only_off_is_raised_and_only_for_locks() {
    for (setting, expected) in
        [("off", "local"), ("local", "local"), ("on", "on"), ("remote_apply", "remote_apply")]
    {
        let server = recording_server(setting).await;
        let store = server.store().await;
        super::prepared::write(&store, 10).await.unwrap();
        write_in_every_way(store).await;
        assert_eq!(settings_of(&server, "key not like '_waitlist:%'").await, [expected], "{setting}");
        if setting == "off" {
            assert_eq!(settings_of(&server, "key like '_waitlist:%'").await, ["off"]);
        }
    }
}

#[tokio::test]
async fn a_pooled_session_keeps_its_setting() {
    let server = recording_server("off").await;
    let proxy = servers::Server::start(PgBouncer::new(server.0.endpoint.address())).unwrap();
    write_in_every_way(PostgresStore::connect(&proxy.url()).await.unwrap()).await;
    assert_eq!(settings_of(&server, "key not like '_waitlist:%'").await, ["local"]);
    let is_off = "select 1 / (current_setting('synchronous_commit') = 'off')::int";
    servers::postgres::execute(&proxy.url(), is_off).unwrap();
}

#[tokio::test]
async fn a_role_without_the_functions_commits_durably_too() {
    for function in ["current_setting(text)", "set_config"] {
        for (setting, expected, is_audited) in
            [("off", "local", false), ("off", "local", true), ("on", "on", false)]
        {
            let server = recording_server(setting).await;
            server.execute(&format!("revoke all on function {function} from public")).await;
            let store = PostgresStore::connect(&server.url_as("ann", "")).await.unwrap();
            if is_audited {
                store.audit().await.unwrap();
            }
            write_in_every_way(store).await;
            assert_eq!(settings_of(&server, "key not like '_waitlist:%'").await, [expected], "{function}");
        }
    }
}

#[tokio::test]
async fn a_grant_survives_a_crash() {
    let mut server = Server::start(&["synchronous_commit=off", "wal_writer_delay=10s"]);
    let locker = Locker::new(server.store().await).require(Level::P2).await.unwrap();
    server.execute("checkpoint").await;
    let _guard: Guard = locker.lock("job").acquire().await.unwrap();
    server.0.kill().unwrap();
    server.0.restart().unwrap();
    let record = server.store().await.inspect("job").await.unwrap();
    assert!(matches!(record.map(|record| record.state), Some(RecordState::Held { .. })));
}

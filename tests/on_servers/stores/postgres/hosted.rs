//! What managed PostgreSQL services do: several hosts, and restricted system catalogs.

use lockattr::store::custom::{Acquired, Renewed, Store};
use lockattr::store::{Level, PostgresStore, StoreError};
use lockattr_runtime::store::StoreExt as _;

use super::server::Server;
use crate::servers::{self, postgres::Postgres};
use crate::stores::common::{call_every_method, eventually, lease, permanent_error, retryable_error};

#[tokio::test]
async fn a_lock_survives_a_failover_between_the_hosts_of_a_url() {
    let mut primary = Server::start(&["fsync=off"]);
    primary.store().await;
    let standby = Server(servers::Server::start(Postgres::standby_of(primary.url())).unwrap());
    let hosts = format!("{},{}", standby.0.endpoint.address(), primary.0.endpoint.address());
    let url = format!("jdbc:postgresql://{hosts}/postgres?user=postgres&target_session_attrs=read-write");
    let (store, job) = (PostgresStore::connect(&url).await.unwrap(), lease("job"));
    assert_eq!(
        store.info().location.unwrap(),
        format!("postgres://{hosts}/postgres (table public.lockattr_lock)")
    );
    assert!(matches!(store.acquire_one(&job).await, Ok(Acquired::Granted { .. })));
    eventually(async || {
        standby
            .execute("select 1 from lockattr_lock")
            .await
            .pop()
            .ok_or(StoreError::refused("not replicated"))
    })
    .await;

    primary.0.kill().unwrap();
    let text = retryable_error(PostgresStore::connect(&url).await);
    assert!(text.contains("no primary") && text.contains("read-only"), "{text}");
    permanent_error(PostgresStore::connect(&url.replace("user=postgres", "user=eve")).await);

    standby.execute("select pg_promote()").await;
    assert!(matches!(eventually(async || store.renew(&job).await).await, Renewed::Renewed { .. }));
    let other = PostgresStore::connect(&url).await.unwrap();
    assert!(matches!(other.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));
}

#[tokio::test]
async fn forbidden_diagnostics_become_findings() {
    let server = Server::start(&[]);
    server.store().await;
    server.execute("create role ann login; grant all on lockattr_lock to ann").await;
    for (objects, level, words) in [
        ("pg_stat_replication, pg_stat_activity, pg_settings", Level::P2, "`pg_stat_replication`"),
        ("pg_class, pg_namespace", Level::None, "`pg_class`"),
        ("function version(), pg_is_in_recovery(), current_setting(text)", Level::None, "`current_setting`"),
    ] {
        server.execute(&format!("revoke all on {objects} from public")).await;
        let store = PostgresStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
        call_every_method(&store).await.unwrap();
        let audit = store.audit().await.unwrap();
        assert!(audit.level == level && audit.findings[0].text.contains(words), "{audit:?}");
    }
}

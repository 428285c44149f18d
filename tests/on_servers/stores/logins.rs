//! A SQL server or pooler that rejects logins is not flooded with them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockattr::store::custom::Store;
use lockattr::store::{MySqlOptions, PostgresOptions};
use lockattr::{LockError, Locker};
use lockattr_runtime::store::StoreExt as _;
use tokio::net::TcpStream;

use super::common::{TTL, lease};
use crate::servers::mariadb::MariaDb;
use crate::servers::postgres::{PgBouncer, Postgres, execute};
use crate::servers::{Server, proxy};

/// Starts a proxy. Returns its address, and a function that counts its connections so far.
async fn count_logins(server: &Server) -> (SocketAddr, impl Fn() -> usize) {
    let logins = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&logins);
    let forward = |mut client: TcpStream, mut server: TcpStream| async move {
        counter.fetch_add(1, Ordering::SeqCst);
        tokio::io::copy_bidirectional(&mut client, &mut server).await.ok();
    };
    let address = proxy::start(server.endpoint.address(), forward).await.unwrap();
    (address, move || logins.load(Ordering::SeqCst))
}

/// The server rejects every login, with an error that names `limit`.
async fn assert_rejections_are_shared(store: impl Store + Clone, logins: impl Fn() -> usize, limit: &str) {
    // This finds the old connections closed, so that no later attempt has a grant to undo.
    for _ in 0..4 {
        store.inspect("a").await.unwrap_err();
    }

    let locker = Locker::new(store.clone());
    let calls = [
        locker.lock("a"),
        locker.lock("b").read(true),
        locker.lock("c").permits(2),
        locker.lock("d").once_per(TTL),
        locker.lock_many(["e", "f"]),
    ];
    let started = Instant::now();
    let errors = loop {
        let before = logins();
        let errors = join_all(calls.clone().map(async |call| call.acquire().await.unwrap_err())).await;
        if logins() == before {
            break errors;
        }
        assert!(started.elapsed() < Duration::from_secs(30), "every round of calls has logged in");
    };
    for error in errors {
        assert!(matches!(error, LockError::Store { retryable: true, .. }), "{error}");
        assert!(error.to_string().contains(limit), "{error}");
    }

    let before = logins();
    store.renew(&lease("job")).await.unwrap_err();
    store.release_one(&lease("job"), None).await.unwrap_err();
    assert!(logins() >= before + 2, "a renewal or release did not try");
}

#[tokio::test]
async fn calls_share_a_rejected_login_on_postgres() {
    let server = Server::start(Postgres::default().migrating()).unwrap();
    let admin = |sql| execute(server.url().split('?').next().unwrap(), sql).unwrap();
    admin("create role ann login; grant all on schema public to ann");
    let (proxy, logins) = count_logins(&server).await;
    let url = server.url_at(proxy).replace("//postgres@", "//ann@");
    let store = PostgresOptions::new().connect(&url).await.unwrap();

    admin("alter role ann connection limit 0");
    admin("select pg_terminate_backend(pid, 30000) from pg_stat_activity where usename = 'ann'");
    assert_rejections_are_shared(store.clone(), logins, "connection limit").await;

    admin("alter role ann connection limit -1");
    Locker::new(store).lock("a").wait(TTL).run(async |_| ()).await.unwrap();
}

#[tokio::test]
async fn calls_share_a_rejected_login_on_mysql() {
    let server = Server::start(MariaDb::default().migrating()).unwrap();
    let pool = sqlx::MySqlPool::connect(&server.url()).await.unwrap();
    let admin = async |sql: &'static str| sqlx::raw_sql(sql).execute(&pool).await.unwrap();
    admin("create user ann with max_user_connections 100; grant all on app.* to ann").await;
    let (proxy, logins) = count_logins(&server).await;
    let url = server.url_at(proxy).replace("//root@", "//ann@");
    let store = MySqlOptions::new().connect(&url).await.unwrap();

    // Unlike MariaDB, MySQL has no limit below one connection, so another client takes that one.
    let query = "select cast(id as signed) from information_schema.processlist where user = 'ann'";
    let ids: Vec<i64> = sqlx::query_scalar(query).fetch_all(&pool).await.unwrap();
    let _other = sqlx::MySqlPool::connect(&url).await.unwrap();
    admin("alter user ann with max_user_connections 1").await;
    for id in ids {
        sqlx::raw_sql(sqlx::AssertSqlSafe(format!("kill {id}"))).execute(&pool).await.unwrap();
    }
    assert_rejections_are_shared(store.clone(), logins, "max_user_connections").await;

    admin("alter user ann with max_user_connections 0").await;
    Locker::new(store).lock("a").wait(TTL).run(async |_| ()).await.unwrap();
}

#[tokio::test]
async fn logins_pause_at_the_limit_of_pgbouncer() {
    let server = Server::start(Postgres::with(&["fsync=off"])).unwrap();
    let pooler = Server::start(PgBouncer::new(server.endpoint.address())).unwrap();
    let (proxy, logins) = count_logins(&pooler).await;
    let locker = Locker::connect(&(pooler.url_at(proxy) + "&lockattr_migrate=true")).await.unwrap();
    let console = format!("postgres://postgres@{}/pgbouncer", pooler.endpoint.address());
    execute(&console, "set max_client_conn = 1").unwrap();

    let started = Instant::now();
    let call = |key: u32| locker.lock(key.to_string()).once_per(TTL).wait(TTL).run(async |_| ());
    assert!(join_all((0..100).map(call)).await.iter().all(Result::is_ok));

    // On a slow machine, each request in flight may wait a whole second and then log in.
    assert!(logins() as u64 <= 10 + 4 * started.elapsed().as_secs(), "{}", logins());
}

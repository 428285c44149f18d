//! Applications whose PostgreSQL driver is not lockattr's. Each commits under its lock, and not after losing it.

#[path = "../../on_servers/stores/certificate.rs"]
mod certificate;
mod connect;
mod with_deadpool;
mod with_diesel;
mod with_sea_orm;
mod with_sqlx;

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

use deadpool_postgres::tokio_postgres::NoTls;
use diesel_async::{AsyncConnection as _, AsyncPgConnection};
use lockattr_servers as servers;
use servers::postgres::{Postgres, execute};
use servers::{Failure, Server};

/// Returns the server and its CA.
fn start_server() -> Result<(Server, Vec<u8>), Failure> {
    let authority = certificate::Authority::new();
    let identity = authority.issue(&["127.0.0.1"]);
    let mut server = Server::start(Postgres::default())?;
    let data = server.endpoint.directory.join("data");
    for file in ["server.crt", "server.key"].map(|name| data.join(name)) {
        fs::copy(&identity.both, &file)?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
        chown(&file, Some(data.metadata()?.uid()), None)?;
    }
    for statement in ["alter system set ssl = on", "create role app login", "create database app owner app"] {
        execute(&server.url(), statement)?;
    }
    server.kill()?;
    server.restart()?;
    Ok((server, fs::read(&authority.ca)?))
}

async fn check(
    name: &str,
    pool: &sqlx::PgPool,
    mut close: impl AsyncFnMut(i64) -> anyhow::Result<()>,
) -> Result<(), Failure> {
    sqlx::query("insert into account values (1), (2)").execute(pool).await?;
    close(1).await?;
    let error = close(2).await.err().ok_or("a stale transaction has committed")?;
    let left: Vec<i64> =
        sqlx::query_scalar("delete from account where id < 2 returning id").fetch_all(pool).await?;
    let kept: i64 = sqlx::query_scalar("select count(*) from account").fetch_one(pool).await?;
    assert_eq!((left.len(), kept), (0, 1), "{name}: {error:#}");
    sqlx::query("truncate account").execute(pool).await?;
    println!("{name}: {error:#}");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let (server, ca) = start_server()?;
    let address = server.endpoint.address();
    lockattr::install(connect::connect("127.0.0.1", address.port(), "unused", &ca).await?);
    let url = format!("postgres://app@{address}/app?sslmode=disable");
    // Deleting the second account frees its lock behind the holder's back. A rollback undoes that.
    execute(
        &url,
        "create table account (id bigint); \
         create rule lose as on delete to account where old.id = 2 \
         do also update lockattr_lock set owner = null, expires_at = null where lock_key = 'account:2'",
    )?;

    let pool = sqlx::PgPool::connect(&url).await?;
    check("sqlx 0.8", &pool, async |id| with_sqlx::close(&pool, id).await).await?;
    let db = sea_orm::Database::connect(&url).await?;
    check("SeaORM 1", &pool, async |id| with_sea_orm::close(&db, id).await).await?;
    let config = deadpool_postgres::Config { url: Some(url.clone()), ..Default::default() };
    let deadpool = config.create_pool(None, NoTls)?;
    check("deadpool", &pool, async |id| with_deadpool::close(&deadpool, id).await).await?;
    let mut connection = AsyncPgConnection::establish(&url).await?;
    check("diesel-async", &pool, async |id| with_diesel::close(&mut connection, id).await).await
}

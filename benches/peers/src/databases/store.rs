//! The stores to measure, and their servers.

use std::net::SocketAddr;

use clap::ValueEnum;
use lockattr::sqlx::{self, Connection as _, MySqlConnection, PgConnection};
use lockattr_peers::Failure;
use mongodb::bson::doc;
use tempfile::TempDir;

use super::workloads::Link;
use crate::network;
use crate::servers::Server;
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::postgres::Postgres;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Store {
    Postgres,
    #[value(alias = "mysql")]
    Mariadb,
    Mongodb,
    Sqlite,
}

pub(super) enum Running {
    Server { server: Server, proxy: SocketAddr },
    File(TempDir),
}

impl Store {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Postgres => "PostgreSQL",
            Self::Mariadb => "MariaDB",
            Self::Mongodb => "MongoDB",
            Self::Sqlite => "SQLite",
        }
    }

    pub(super) fn has_native_locks(self) -> bool {
        matches!(self, Self::Postgres | Self::Mariadb)
    }

    pub(super) fn start(self) -> Result<Running, Failure> {
        let server = match self {
            Self::Postgres => Server::start(Postgres::with(&["max_connections=300"]).migrating()),
            Self::Mariadb => {
                // Restores the server's default sizes, which the tests reduce.
                let settings =
                    ["max-connections=300", "innodb-buffer-pool-size=128M", "innodb-log-file-size=96M"];
                Server::start(MariaDb::with(&settings).migrating())
            }
            Self::Mongodb => Server::start(MongoDb::standalone(&[])),
            Self::Sqlite => return Ok(Running::File(tempfile::tempdir()?)),
        }?;
        Ok(Running::Server { proxy: network::start(server.endpoint.address(), network::FAR)?, server })
    }
}

impl Running {
    pub(super) fn url(&self, link: Link) -> String {
        match (self, link) {
            (Self::Server { server, .. }, Link::Local) => server.url(),
            (Self::Server { server, proxy }, Link::Delayed) => server.url_at(*proxy),
            (Self::File(directory), _) => format!("sqlite://{}/locks.db", directory.path().display()),
        }
    }

    /// The store's name, with the version of its server.
    pub(super) async fn describe(&self, store: Store) -> Result<String, Failure> {
        let Self::Server { server, .. } = self else { return Ok(store.title().to_owned()) };
        let url = server.url();
        let version: String = match store {
            Store::Postgres => {
                let mut connection = PgConnection::connect(&url).await?;
                sqlx::query_scalar("show server_version").fetch_one(&mut connection).await?
            }
            Store::Mariadb => {
                let mut connection = MySqlConnection::connect(&url).await?;
                sqlx::query_scalar("select version()").fetch_one(&mut connection).await?
            }
            Store::Mongodb => {
                let admin = mongodb::Client::with_uri_str(url).await?.database("admin");
                admin.run_command(doc! {"buildInfo": 1}).await?.get_str("version")?.to_owned()
            }
            Store::Sqlite => String::new(),
        };
        Ok(format!("{} {}", store.title(), version.split([' ', '-']).next().unwrap_or_default()))
    }
}

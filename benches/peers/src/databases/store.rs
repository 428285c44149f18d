//! The stores to measure, and their servers.

use std::net::SocketAddr;

use clap::ValueEnum;
use lockattr::sqlx::{self, Connection as _, MySqlConnection, PgConnection};
use lockattr_peers::Failure;
use mongodb::bson::doc;
use tempfile::TempDir;

use super::workloads::Link;
use crate::network;
use crate::servers::etcd::Etcd;
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::nats::Nats;
use crate::servers::postgres::Postgres;
use crate::servers::redis::Redis;
use crate::servers::zookeeper::{self, ZooKeeper};
use crate::servers::{Server, cluster};
use crate::workload::Workload;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Store {
    Postgres,
    #[value(alias = "mysql")]
    Mariadb,
    WideMariadb,
    Mongodb,
    Sqlite,
    Etcd,
    Zookeeper,
    Nats,
    Redis,
    Replicas,
    Cluster,
}

pub(super) enum Running {
    Server { server: Server, proxy: SocketAddr, distant_proxy: SocketAddr, replica: Option<Box<Server>> },
    File(TempDir),
}

impl Store {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Postgres => "PostgreSQL",
            Self::WideMariadb => "MariaDB, 16 connections",
            Self::Redis => "Redis",
            Self::Mariadb => "MariaDB",
            Self::Mongodb => "MongoDB",
            Self::Sqlite => "SQLite",
            Self::Etcd => "etcd",
            Self::Zookeeper => "ZooKeeper",
            Self::Nats => "NATS",
            Self::Replicas => "Redis with a replica",
            Self::Cluster => "Redis Cluster",
        }
    }

    pub(super) fn has_native_locks(self, workload: &Workload) -> bool {
        let is_supported = match self {
            Self::Postgres | Self::Redis => true,
            Self::Mariadb | Self::Etcd | Self::Zookeeper => workload.holders == 1,
            // With waiters, the figure would depend on a polling interval of our choice.
            Self::Mongodb | Self::Nats => workload.holders == 1 && workload.is_alone(),
            _ => false,
        };
        // Most native locks need a connection for each task.
        is_supported && workload.crews.iter().all(|crew| crew.tasks <= 64)
    }

    pub(super) fn url_suffix(self) -> &'static str {
        match self {
            Self::WideMariadb => "&lockattr_connections=16",
            Self::Zookeeper => "?fair=true",
            _ => "",
        }
    }

    pub(super) fn start(self) -> Result<Running, Failure> {
        let server = match self {
            Self::Postgres => Server::start(Postgres::with(&["max_connections=300"]).migrating()),
            Self::Mariadb | Self::WideMariadb => {
                // Restores the server's default sizes, which the tests reduce.
                let settings =
                    ["max-connections=300", "innodb-buffer-pool-size=128M", "innodb-log-file-size=96M"];
                Server::start(MariaDb::with(&settings).migrating())
            }
            Self::Mongodb => Server::start(MongoDb::standalone(&[])),
            Self::Sqlite => return Ok(Running::File(tempfile::tempdir()?)),
            Self::Etcd => Server::start(Etcd::standalone()?),
            Self::Zookeeper => Server::start(ZooKeeper::standalone().setting("forceSync=yes")),
            Self::Nats => Server::start(Nats::default()),
            Self::Redis | Self::Replicas => Server::start(Redis::settled()),
            Self::Cluster => Server::start(cluster::node()?),
        }?;
        let address = server.endpoint.address();
        let (proxy, mut replica) = (network::start(address, network::FAR)?, None);
        if self == Self::Cluster {
            // Otherwise clients would go around the proxy.
            cluster::send_checked(address, &format!("CONFIG SET cluster-announce-port {}", proxy.port()))?;
            cluster::join(&[address], 1)?;
        } else if self == Self::Replicas {
            replica = Some(Box::new(Server::start(Redis::replica_of(proxy.port()))?));
        }
        Ok(Running::Server {
            server,
            proxy,
            distant_proxy: network::start(address, network::DISTANT)?,
            replica,
        })
    }
}

impl Running {
    pub(super) fn url(&self, link: Link) -> String {
        match self {
            Self::Server { server, proxy, distant_proxy, replica } => {
                let url = match link {
                    Link::Local => server.url(),
                    Link::Delayed => server.url_at(*proxy),
                    Link::Distant => server.url_at(*distant_proxy),
                };
                if replica.is_some() { url + "?replicas=1" } else { url }
            }
            Self::File(directory) => format!("sqlite://{}/locks.db", directory.path().display()),
        }
    }

    pub(super) fn etcd_address(&self, store: Store) -> Option<SocketAddr> {
        let (Self::Server { server, .. }, Store::Etcd) = (self, store) else { return None };
        Some(server.endpoint.address())
    }

    /// The store's name, with the version of its server.
    pub(super) async fn describe(&self, store: Store) -> Result<String, Failure> {
        let Self::Server { server, .. } = self else { return Ok(store.title().to_owned()) };
        let (url, address) = (server.url(), server.endpoint.address());
        let value = |text: String, name: &str| {
            text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().to_owned()
        };
        let version: String = match store {
            Store::Postgres => {
                let mut connection = PgConnection::connect(&url).await?;
                sqlx::query_scalar("show server_version").fetch_one(&mut connection).await?
            }
            Store::Mariadb | Store::WideMariadb => {
                let mut connection = MySqlConnection::connect(&url).await?;
                sqlx::query_scalar("select version()").fetch_one(&mut connection).await?
            }
            Store::Mongodb => {
                let admin = mongodb::Client::with_uri_str(url).await?.database("admin");
                admin.run_command(doc! {"buildInfo": 1}).await?.get_str("version")?.to_owned()
            }
            Store::Sqlite => String::new(),
            Store::Etcd => {
                let mut client = lockattr::etcd_client::Client::connect([address.to_string()], None).await?;
                client.status().await?.version().to_owned()
            }
            Store::Zookeeper => value(zookeeper::describe(address)?, "Zookeeper version: "),
            Store::Nats => async_nats::connect(url).await?.server_info().version,
            Store::Redis | Store::Replicas | Store::Cluster => {
                return Ok(format!("Redis {}", value(Redis::send(address, &["INFO"])?, "redis_version:")));
            }
        };
        Ok(format!(
            "{} {}",
            store.title().split(',').next().unwrap_or_default(),
            version.split([' ', '-']).next().unwrap_or_default()
        ))
    }
}

//! Starts an empty store and writes a dump into it, without any of lockattr's own code.

use lockattr::sqlx::{self, AssertSqlSafe, Connection as _};
use lockattr::zookeeper_client::{self, Acls, CreateMode};
use lockattr::{etcd_client, mongodb, redis};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::servers::{self, Failure, Server};

pub(super) struct Loaded {
    pub(super) url: String,
    /// Owns the ephemeral nodes.
    _session: Option<zookeeper_client::Client>,
    _server: Option<Server>,
    _directory: Option<TempDir>,
}

pub(super) async fn load(store: &str, dump: &str) -> Result<Loaded, Failure> {
    let server = match store {
        "sqlite" => return load_sqlite(dump).await,
        "postgres" => Server::start(servers::postgres::Postgres::default()),
        "mysql" => Server::start(servers::mariadb::MariaDb::default()),
        "redis" => Server::start(servers::redis::Redis::default()),
        "mongodb" => Server::start(servers::mongodb::MongoDb::default()),
        "etcd" => Server::start(servers::etcd::Etcd::standalone()?),
        "zookeeper" => Server::start(servers::zookeeper::ZooKeeper::standalone()),
        "kubernetes" => Server::start(servers::kubernetes::Kubernetes::default()),
        "s3" => Server::start(servers::s3::S3::Minio),
        "nats" => Server::start(servers::nats::Nats::default()),
        "dynamodb" => Server::start(servers::dynamodb::Dynoxide),
        other => Err(format!("unknown store `{other}`").into()),
    }?;
    load_into(server, store, dump).await
}

pub(super) async fn load_into(server: Server, store: &str, dump: &str) -> Result<Loaded, Failure> {
    let (url, mut session) = (server.url(), None);
    let statements = || sqlx::raw_sql(AssertSqlSafe(dump));
    let entries = || dump.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>();
    match store {
        "postgres" => load_postgres(&url, dump).await?,
        "mysql" => _ = statements().execute(&mut sqlx::MySqlConnection::connect(&url).await?).await?,
        "redis" => load_redis(&server, &entries()?)?,
        "mongodb" => load_mongodb(&url, &entries()?).await?,
        "etcd" => load_etcd(&server, &entries()?).await?,
        "zookeeper" => session = Some(load_zookeeper(&server, &entries()?).await?),
        "kubernetes" => {
            servers::kubernetes::kubectl(&server.endpoint, "create --validate=false -f -", dump)?;
        }
        "s3" => load_s3(&server, &entries()?)?,
        "nats" => load_nats(&server, &entries()?)?,
        _ => load_dynamodb(&server, &entries()?)?,
    }
    Ok(Loaded { url, _session: session, _server: Some(server), _directory: None })
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

async fn load_sqlite(dump: &str) -> Result<Loaded, Failure> {
    // Leases count on the clock of one boot.
    let dump = dump.replace("BOOT_ID", std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim());
    let directory = tempfile::tempdir()?;
    let url = format!("sqlite:{}", directory.path().join("locks.db").display());
    let mut connection = sqlx::SqliteConnection::connect(&format!("{url}?mode=rwc")).await?;
    sqlx::raw_sql(AssertSqlSafe(dump)).execute(&mut connection).await?;
    connection.close().await?;
    Ok(Loaded { url, _session: None, _server: None, _directory: Some(directory) })
}

async fn load_postgres(url: &str, dump: &str) -> Result<(), Failure> {
    let mut connection = sqlx::PgConnection::connect(url).await?;
    // A marker counts only in the cluster that its key names.
    let query = sqlx::query_scalar("select system_identifier::text from pg_control_system()");
    let cluster: String = query.fetch_one(&mut connection).await?;
    sqlx::raw_sql(AssertSqlSafe(dump.replace("SYSTEM_ID", &cluster))).execute(&mut connection).await?;
    Ok(())
}

fn load_redis(server: &Server, entries: &[Value]) -> Result<(), Failure> {
    let mut connection =
        redis::Client::open(format!("redis://{}", server.endpoint.address()))?.get_connection()?;
    for entry in entries {
        let key = text(&entry["key"]);
        for (field, value) in entry["fields"].as_object().unwrap() {
            redis::cmd("HSET").arg(key).arg(field).arg(text(value)).exec(&mut connection)?;
        }
        if let Some(seconds) = entry["key_ttl"].as_u64() {
            redis::cmd("EXPIRE").arg(key).arg(seconds).exec(&mut connection)?;
        }
    }
    Ok(())
}

async fn load_mongodb(url: &str, entries: &[Value]) -> Result<(), Failure> {
    let client = mongodb::Client::with_uri_str(url).await?;
    for entry in entries {
        let document: mongodb::bson::Document = serde_json::from_str(&entry["document"].to_string())?;
        let database = client.database(text(&entry["database"]));
        database.collection(text(&entry["collection"])).insert_one(document).await?;
    }
    Ok(())
}

async fn load_etcd(server: &Server, entries: &[Value]) -> Result<(), Failure> {
    let mut client = etcd_client::Client::connect([server.endpoint.address().to_string()], None).await?;
    for entry in entries {
        let lease = if entry["leased"] == true { client.lease_grant(600, None).await?.id() } else { 0 };
        let options = etcd_client::PutOptions::new().with_lease(lease);
        client.put(text(&entry["key"]), text(&entry["value"]), Some(options)).await?;
    }
    Ok(())
}

async fn load_zookeeper(server: &Server, entries: &[Value]) -> Result<zookeeper_client::Client, Failure> {
    let connector =
        zookeeper_client::Client::connector().with_session_timeout(std::time::Duration::from_secs(600));
    let client = connector.connect(&server.endpoint.address().to_string()).await?;
    for entry in entries {
        let mode = if entry["ephemeral"] == true { CreateMode::Ephemeral } else { CreateMode::Persistent };
        let options = mode.with_acls(Acls::anyone_all());
        client.create(text(&entry["key"]), text(&entry["value"]).as_bytes(), &options).await?;
    }
    Ok(client)
}

fn load_s3(server: &Server, entries: &[Value]) -> Result<(), Failure> {
    for entry in entries {
        let path = format!("locks/{}", text(&entry["key"]).replace('!', "%21"));
        servers::s3::request(server.endpoint.address(), "PUT", &path, text(&entry["value"]))?;
    }
    Ok(())
}

/// The first entry has the settings of the bucket's stream.
fn load_nats(server: &Server, entries: &[Value]) -> Result<(), Failure> {
    let settings = entries[0]["stream"].to_string();
    let messages = entries[1..].iter().map(|entry| (text(&entry["key"]), text(&entry["value"])));
    for (subject, body) in [("$JS.API.STREAM.CREATE.KV_locks", settings.as_str())].into_iter().chain(messages)
    {
        let response = servers::nats::request(server.endpoint.address(), subject, "", body)?;
        assert!(!response.contains(r#""error""#), "{response}");
    }
    Ok(())
}

fn load_dynamodb(server: &Server, items: &[Value]) -> Result<(), Failure> {
    for item in items {
        let body = json!({"TableName": "locks", "Item": item}).to_string();
        assert_eq!(servers::dynamodb::request(server.endpoint.address(), "PutItem", &body)?, "{}");
    }
    Ok(())
}

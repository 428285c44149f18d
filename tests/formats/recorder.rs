//! Starts an empty store, runs a writer on it, and saves what the store then contains.
//!
//! The arguments are the dump's directory, the store, the writer, and its groups of states. SQL stores are saved as
//! statements, and the others as one line of JSON for each entry.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use data_encoding::BASE64;
use lockattr_servers::pair::Pair;
use lockattr_servers::{self as servers, Failure, Server};
use mongodb::bson::{Bson, Document, doc};
use serde_json::{Value, json};

fn output(command: &mut Command) -> Result<String, Failure> {
    let output = command.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("{command:?} failed").into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

fn run(program: &str, arguments: &str) -> Result<String, Failure> {
    output(Command::new(program).args(arguments.split(' ')))
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn decode(base64: &Value) -> String {
    let bytes = BASE64.decode(base64.as_str().unwrap_or_default().as_bytes()).expect("it is Base64");
    String::from_utf8(bytes).expect("it is text")
}

/// Extended JSON, which keeps each field's type.
fn extended(value: &Bson) -> Value {
    match value {
        Bson::Document(fields) => {
            fields.iter().map(|(name, value)| (name.clone(), extended(value))).collect()
        }
        Bson::Int64(number) => json!({"$numberLong": number.to_string()}),
        other => serde_json::to_value(other).expect("BSON converts to JSON"),
    }
}

async fn entries(store: &str, server: &Server) -> Result<Vec<Value>, Failure> {
    let address = server.endpoint.address();
    let mut entries = Vec::new();
    match store {
        "redis" => {
            let mut redis = redis::Client::open(server.url())?.get_connection()?;
            for key in redis::cmd("KEYS").arg("*").query::<std::collections::BTreeSet<String>>(&mut redis)? {
                let fields: std::collections::BTreeMap<String, String> =
                    redis::cmd("HGETALL").arg(&key).query(&mut redis)?;
                let key_ttl: i64 = redis::cmd("TTL").arg(&key).query(&mut redis)?;
                entries.push(json!({"key": key, "fields": fields, "key_ttl": key_ttl}));
            }
        }
        "mongodb" => {
            let client = mongodb::Client::with_uri_str(server.url()).await?;
            for name in client.list_database_names().await? {
                if ["admin", "config", "local"].contains(&name.as_str()) {
                    continue;
                }
                let database = client.database(&name);
                for collection in database.list_collection_names().await? {
                    let mut cursor = database.collection::<Document>(&collection).find(doc! {}).await?;
                    while cursor.advance().await? {
                        let document = extended(&cursor.deserialize_current()?.into());
                        entries
                            .push(json!({"database": name, "collection": collection, "document": document}));
                    }
                }
            }
        }
        "etcd" => {
            let all = r#"{"key":"AA==","range_end":"AA=="}"#;
            let response = run("curl", &format!("-fsS --noproxy * -d {all} http://{address}/v3/kv/range"))?;
            for entry in elements(&serde_json::from_str::<Value>(&response)?["kvs"]) {
                let (key, value) = (decode(&entry["key"]), decode(&entry["value"]));
                entries.push(json!({"key": key, "value": value, "leased": entry.get("lease").is_some()}));
            }
        }
        "zookeeper" => {
            let client = zookeeper_client::Client::connect(&address.to_string()).await?;
            let mut paths = vec!["/lockattr".to_owned()];
            while let Some(path) = paths.pop() {
                let (value, stat) = client.get_data(&path).await?;
                paths.extend(client.list_children(&path).await?.iter().map(|name| format!("{path}/{name}")));
                let value = String::from_utf8(value)?;
                entries.push(json!({"key": path, "value": value, "ephemeral": stat.ephemeral_owner != 0}));
            }
        }
        "kubernetes" => {
            let response = servers::kubernetes::kubectl(&server.endpoint, "get leases -n locks -o json", "")?;
            for mut lease in elements(&serde_json::from_str::<Value>(&response)?["items"]).cloned() {
                let metadata = lease["metadata"].as_object_mut().ok_or("a Lease has no metadata")?;
                metadata.retain(|name, _| {
                    !["creationTimestamp", "resourceVersion", "uid"].contains(&name.as_str())
                });
                entries.push(lease);
            }
        }
        "s3" => {
            let listing = servers::s3::request(address, "GET", "locks?list-type=2", "")?;
            let keys = listing.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next());
            for key in keys.filter(|key| *key != "ready") {
                let path = format!("locks/{}", key.replace('!', "%21"));
                entries.push(json!({"key": key, "value": servers::s3::request(address, "GET", &path, "")?}));
            }
        }
        "nats" => {
            let request = |action: &str, body: Value| -> Result<Value, Failure> {
                let subject = format!("$JS.API.STREAM.{action}.KV_locks");
                Ok(serde_json::from_str(&servers::nats::request(address, &subject, "", &body.to_string())?)?)
            };
            let info = request("INFO", json!({"subjects_filter": ">"}))?;
            entries.push(json!({"stream": info["config"]}));
            for subject in info["state"]["subjects"].as_object().ok_or("the bucket is empty")?.keys() {
                let message = &request("MSG.GET", json!({"last_by_subj": subject}))?["message"];
                entries.push(json!({"key": subject, "value": decode(&message["data"])}));
            }
        }
        _ => {
            let response = servers::dynamodb::request(address, "Scan", r#"{"TableName":"locks"}"#)?;
            entries.extend(elements(&serde_json::from_str::<Value>(&response)?["Items"]).cloned());
        }
    }
    Ok(entries)
}

/// Starts a SQL server, and returns it once an asynchronous replica follows it. Without one, it gets no marker.
fn start_pair(store: &str) -> Result<Pair, Failure> {
    let pair = if store == "postgres" { Pair::postgres()? } else { Pair::mysql()? };
    let port = pair.primary.endpoint.port;
    let (client, options, query) = if store == "postgres" {
        let query = "select count(*) from pg_stat_replication where state = 'streaming'";
        ("psql", format!("-XAt -h 127.0.0.1 -p {port} -U postgres -c"), query)
    } else {
        let query = "select variable_value from information_schema.global_status \
                     where variable_name = 'SLAVES_CONNECTED'";
        ("mariadb", format!("--no-defaults -NB -h 127.0.0.1 -P {port} -u root -e"), query)
    };

    for _ in 0..600 {
        if output(Command::new(client).args(options.split(' ')).arg(query))?.trim() == "1" {
            return Ok(pair);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Err("the replica has not connected".into())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [directory, store, writer @ ..] = &arguments[..] else { return Err("too few arguments".into()) };
    let (directory, store) = (Path::new(directory), store.as_str());
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("locks.db");
    let _replica;
    let server = match store {
        "sqlite" => None,
        "postgres" | "mysql" if writer.iter().any(|group| group == "marker") => {
            let pair = start_pair(store)?;
            _replica = pair.replica;
            Some(pair.primary)
        }
        "redis" => Some(Server::start(servers::redis::Redis::settled())?),
        "postgres" => Some(Server::start(servers::postgres::Postgres::default().migrating())?),
        "mysql" => Some(Server::start(servers::mariadb::MariaDb::default().migrating())?),
        "mongodb" => Some(Server::start(servers::mongodb::MongoDb::default())?),
        "etcd" => Some(Server::start(servers::etcd::Etcd::standalone()?)?),
        "zookeeper" => Some(Server::start(servers::zookeeper::ZooKeeper::standalone())?),
        "kubernetes" => Some(Server::start(servers::kubernetes::Kubernetes::default())?),
        "nats" => Some(Server::start(servers::nats::Nats::default())?),
        "s3" => Some(Server::start(servers::s3::S3::Minio)?),
        "dynamodb" => Some(Server::start(servers::dynamodb::Dynoxide)?),
        other => return Err(format!("unknown store `{other}`").into()),
    };
    let url = server.as_ref().map_or_else(|| format!("sqlite:{}", file.display()), Server::url);

    // The writer has its own host name, so that no record names this machine.
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--uts", "sh", "-c", r#"hostname writer && exec "$@""#, "sh"]);
    let tickets = output(command.args([&writer[0], &url]).args(&writer[1..]))?;
    if !tickets.is_empty() {
        std::fs::write(directory.join(format!("{store}.tickets")), tickets)?;
    }

    let port = server.as_ref().map_or(0, |server| server.endpoint.port);
    let (extension, dump) = match (store, &server) {
        (_, None) => {
            let pragmas = ["application_id", "user_version"]
                .map(|name| format!("select 'pragma {name} = ' || {name} || ';' from pragma_{name}"));
            ("sql", output(Command::new("sqlite3").arg(&file).args(pragmas).arg(".dump"))?)
        }
        ("postgres", _) => {
            ("sql", run("pg_dump", &format!("-h 127.0.0.1 -p {port} -U postgres -O --inserts"))?)
        }
        ("mysql", _) => {
            let options = "--no-defaults --compact --hex-blob --skip-extended-insert -h 127.0.0.1 -u root";
            ("sql", run("mariadb-dump", &format!("{options} -P {port} app"))?)
        }
        (_, Some(server)) => {
            ("jsonl", entries(store, server).await?.iter().map(|entry| format!("{entry}\n")).collect())
        }
    };
    Ok(std::fs::write(directory.join(format!("{store}.{extension}")), dump)?)
}

//! An aws-lc-rs application that reaches every server over TLS, as docs/reference/compatibility.md describes, and links the
//! system's SQLite. It never installs a crypto provider. Each run tries one store, since a store may install one for
//! the others.

#[path = "../../on_servers/stores/certificate.rs"]
mod certificate;
#[path = "../../on_servers/stores/latency.rs"]
mod latency;
#[path = "../workload.rs"]
mod workload;

use std::fs;
use std::process::Command;

use lockattr::Locker;
use lockattr::redis::{Client, TlsCertificates};
use lockattr::store::{RedisStore, ZooKeeperOptions};
use lockattr_servers as servers;
use servers::{Failure, Server, etcd::Etcd, free_port, mariadb::MariaDb, mongodb::MongoDb};
use servers::{nats::Nats, postgres::Postgres, redis::Redis, zookeeper::ZooKeeper};

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let certificate = certificate::certificate();
    let pem = &certificate.display().to_string();
    match std::env::args().nth(1).ok_or("name a store")?.as_str() {
        "etcd" => etcd(pem).await,
        "kubernetes" => run("Kubernetes", &Server::start(servers::kubernetes::Kubernetes::default())?.url()).await,
        "redis" => redis(pem).await,
        "postgres" => postgres(pem).await,
        "mysql" => mysql(pem).await,
        "mongodb" => mongodb(pem).await,
        "nats" => nats(pem).await,
        "zookeeper" => zookeeper(pem).await,
        "sqlite" => sqlite().await,
        other => Err(format!("unknown store `{other}`").into()),
    }
}

async fn run(name: &str, url: &str) -> Result<(), Failure> {
    workload::run(name, async || Locker::connect(url).await).await.map(drop)
}

async fn etcd(pem: &str) -> Result<(), Failure> {
    let server = Server::start(Etcd::standalone()?.with_tls(pem, pem))?;
    Locker::connect(&format!("etcds://{}?insecure=true", server.endpoint.address())).await?;
    run("etcd", &format!("etcds://{}?ca={pem}", server.endpoint.address())).await
}

async fn redis(pem: &str) -> Result<(), Failure> {
    let port = free_port()?.to_string();
    let redis = Redis::with(&["--tls-port", &port, "--tls-auth-clients", "no"]);
    let _server = Server::start(redis.args(&["--tls-cert-file", pem, "--tls-key-file", pem]))?;
    let url = format!("rediss://127.0.0.1:{port}");
    let error = Locker::connect(&url).await.unwrap_err();
    assert!(format!("{error:?}").contains("certificate"), "{error:?}");
    let client =
        Client::build_with_tls(url, TlsCertificates { client_tls: None, root_cert: Some(fs::read(pem)?) })?;
    workload::run("Redis", async || Ok(Locker::new(RedisStore::new(&client)))).await.map(drop)
}

async fn postgres(pem: &str) -> Result<(), Failure> {
    // The server requires a private copy of the key, and runs as `nobody` under root.
    let key = tempfile::NamedTempFile::new()?;
    fs::write(&key, fs::read(pem)?)?;
    if rustix::process::geteuid().is_root() {
        assert!(Command::new("chown").arg("nobody").arg(key.path()).status()?.success());
    }
    let files = [format!("ssl_cert_file={pem}"), format!("ssl_key_file={}", key.path().display())];
    let server = Server::start(Postgres::with(&["ssl=on", &files[0], &files[1]]))?;
    let options = format!("lockattr_migrate=true&sslmode=verify-full&sslrootcert={pem}");
    run("PostgreSQL", &format!("postgres://postgres@{}/postgres?{options}", server.endpoint.address())).await
}

async fn mysql(pem: &str) -> Result<(), Failure> {
    let server = Server::start(MariaDb::with(&[&format!("ssl-cert={pem}"), &format!("ssl-key={pem}")]))?;
    let options = format!("lockattr_migrate=true&ssl-mode=verify_identity&ssl-ca={pem}");
    run("MySQL", &format!("mysql://root@{}/app?{options}", server.endpoint.address())).await
}

async fn mongodb(pem: &str) -> Result<(), Failure> {
    let server = Server::start(MongoDb::standalone(&[
        "--tlsMode=requireTLS",
        "--tlsAllowConnectionsWithoutCertificates",
        "--tlsCertificateKeyFile",
        pem,
        "--tlsCAFile",
        pem,
    ]))?;
    let error = Locker::connect("mongodb+srv://localhost:1").await.unwrap_err();
    assert!(error.to_string().contains("dns-resolver"), "{error}");
    run("MongoDB", &format!("{}&tls=true&tlsCAFile={pem}", server.url())).await
}

async fn nats(pem: &str) -> Result<(), Failure> {
    let server = Server::start(Nats::with(&format!("tls {{ cert_file: \"{pem}\", key_file: \"{pem}\" }}")))?;
    run("NATS", &format!("nats+tls://{}/locks?lockattr_migrate=true&ca={pem}", server.endpoint.address())).await
}

async fn zookeeper(pem: &str) -> Result<(), Failure> {
    let port = free_port()?;
    let _server = Server::start(ZooKeeper::standalone().setting(&format!(
        "secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         ssl.keyStore.location={pem}\nssl.keyStore.type=PEM\n\
         ssl.trustStore.location={pem}\nssl.trustStore.type=PEM\nssl.hostnameVerification=false"
    )))?;
    let error = Locker::connect(&format!("zookeepers://127.0.0.1:{port}?ca={pem}")).await.unwrap_err();
    assert!(error.to_string().contains("`cert=`"), "{error}");
    let distant = servers::proxy::with_latency(([127, 0, 0, 1], port).into(), latency::ROUND_TRIP).await?;
    latency::assert_locks_work(&format!("zookeepers://{distant}?ca={pem}&cert={pem}")).await;
    let pem = &fs::read_to_string(pem)?;
    let tls = zookeeper_client::TlsOptions::new().with_pem_ca(pem)?.with_pem_identity(pem, pem)?;
    let connect = async || {
        let options =
            ZooKeeperOptions::new().connector(zookeeper_client::Client::connector().with_tls(tls.clone()));
        Ok(Locker::new(options.connect(&format!("zookeepers://127.0.0.1:{port}")).await?))
    };
    workload::run("ZooKeeper", connect).await.map(drop)
}

async fn sqlite() -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let url = format!("sqlite:{}/locks.db", directory.path().display());
    let audit = workload::run("SQLite", async || Locker::connect(&url).await).await?.audit().await?;
    let is_fixed =
        Command::new("pkg-config").args(["--atleast-version=3.51.3", "sqlite3"]).status()?.success();
    let warns = audit.findings.iter().any(|finding| finding.text.contains("upgrade the system's SQLite"));
    assert_eq!(warns, !is_fixed, "{audit:?}");
    Ok(())
}

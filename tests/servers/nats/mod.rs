//! NATS with JetStream: one server, or a cluster whose members can be cut off from each other.

mod cluster;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

pub use self::cluster::NatsCluster;
use super::{Endpoint, Failure, Program, conda_binary, find_binary};

const CLUSTER_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Default)]
pub struct Nats {
    settings: String,
    jetstream_settings: String,
    is_old: bool,
    is_newest: bool,
    lacks_jetstream: bool,
}

impl Nats {
    /// A server with these lines in its configuration file.
    pub fn with(settings: &str) -> Self {
        Self { settings: settings.to_owned(), ..Self::default() }
    }

    /// Adds lines to the `jetstream` block.
    #[must_use]
    pub fn jetstream(self, settings: &str) -> Self {
        Self { jetstream_settings: settings.to_owned(), ..self }
    }

    #[must_use]
    pub fn without_jetstream(self) -> Self {
        Self { lacks_jetstream: true, ..self }
    }

    /// Version 2.9, which the store rejects.
    pub fn too_old() -> Self {
        Self { is_old: true, ..Self::default() }
    }

    /// The server that `LOCKATTR_TEST_NEWEST_NATS` names, if that is set.
    pub fn newest() -> Self {
        Self { is_newest: true, ..Self::default() }
    }

    /// `LOCKATTR_TEST_NATS` selects another server than that of `ci/nats.sh`.
    fn binary(&self) -> Result<PathBuf, Failure> {
        let newest = std::env::var_os("LOCKATTR_TEST_NEWEST_NATS").filter(|_| self.is_newest);
        let named =
            newest.or(std::env::var_os("LOCKATTR_TEST_NATS")).filter(|_| !self.is_old).map(PathBuf::from);
        let name = if self.is_old { "nats-server-2.9" } else { "nats-server" };
        find_binary(&[named.unwrap_or_else(|| conda_binary(name, name))], "`ci/nats.sh`")
    }
}

impl Program for Nats {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let jetstream = format!("jetstream {{\nstore_dir: data\n{}\n}}", self.jetstream_settings);
        let jetstream = if self.lacks_jetstream { "" } else { &jetstream };
        let file = endpoint.directory.join("nats.conf");
        std::fs::write(&file, format!("listen: {}\n{jetstream}\n{}\n", endpoint.address(), self.settings))?;

        let binary = self.binary()?;
        let mut command = Command::new(&binary);
        command.arg("--config").arg(file);
        if self.settings.contains("cluster {") && has_start_race(&binary)? {
            command.env("GOMAXPROCS", "1");
        }
        Ok(command)
    }

    /// The log shows this for any login and TLS setting. A cluster has no leader yet.
    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        let log = std::fs::read_to_string(endpoint.directory.join("log"))?;
        TcpStream::connect(endpoint.address())?;
        let last_start = log.rsplit("Starting nats-server").next().unwrap_or_default();
        if last_start.contains("Server is ready") { Ok(()) } else { Err("it is starting".into()) }
    }

    fn url(&self, address: SocketAddr) -> String {
        format!("nats://{address}/locks?lockattr_migrate=true")
    }
}

/// Late releases of 2.10 start the goroutine that sends Raft messages just before they set the account that it reads.
/// If it runs on another thread, it sometimes finds none. The server then stays silent, and never joins its cluster.
fn has_start_race(binary: &Path) -> Result<bool, Failure> {
    let version = Command::new(binary).arg("--version").output()?.stdout;
    Ok(String::from_utf8(version)?.contains("v2.10."))
}

/// Sends a request without lockattr and without a login, and returns the response's body. Each header ends with CRLF.
pub fn request(server: SocketAddr, subject: &str, headers: &str, body: &str) -> Result<String, Failure> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let inbox = format!("_INBOX.{}", stream.local_addr()?.port());
    let headers = format!("NATS/1.0\r\n{headers}\r\n");
    let lengths = format!("{} {}", headers.len(), headers.len() + body.len());
    let connect = r#"CONNECT {"verbose":false,"headers":true,"no_responders":true}"#;
    stream.write_all(
        format!("{connect}\r\nSUB {inbox} 1\r\nHPUB {subject} {inbox} {lengths}\r\n{headers}{body}\r\n")
            .as_bytes(),
    )?;
    let mut stream = BufReader::new(stream);
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 || line.starts_with("HMSG") || line.starts_with("-ERR") {
            return Err(format!("no response to {subject}: {line}").into());
        }
        if let Some(length) = line.strip_prefix("MSG ").and_then(|line| line.split_whitespace().last()) {
            let mut body = vec![0; length.parse()?];
            stream.read_exact(&mut body)?;
            return Ok(String::from_utf8(body)?);
        }
    }
}

/// Creates a key-value bucket. `settings` are further fields of its stream, each with a leading comma.
pub fn create_bucket(server: SocketAddr, name: &str, settings: &str) -> Result<(), Failure> {
    let defaults = format!(
        r#""subjects":["$KV.{name}.>"],"max_msgs_per_subject":1,"discard":"new","allow_rollup_hdrs":true"#
    );
    let config = format!(r#"{{"name":"KV_{name}",{defaults}{settings}}}"#);
    let response = request(server, &format!("$JS.API.STREAM.CREATE.KV_{name}"), "", &config)?;
    if response.contains(r#""error""#) { Err(response.into()) } else { Ok(()) }
}

/// Creates a bucket with three replicas. A new cluster first has to elect a leader, which has to hear from every node.
pub fn create_replicated_bucket(server: SocketAddr, name: &str) -> Result<(), Failure> {
    let started = Instant::now();
    while let Err(error) = create_bucket(server, name, r#","num_replicas":3"#) {
        if started.elapsed() > CLUSTER_TIMEOUT {
            return Err(format!("the cluster does not create the bucket: {error}").into());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

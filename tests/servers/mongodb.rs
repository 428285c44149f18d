//! MongoDB, with a dedicated data directory.

use std::fs::{self, Permissions};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use mongodb::Client;
use mongodb::bson::doc;

use super::{Endpoint, Failure, Program, find_binary};

pub const REPLICA_SET: &str = "rs0";

/// A replica set of one member.
#[derive(Debug, Default)]
pub struct MongoDb {
    is_standalone: bool,
    has_users: bool,
    arguments: Vec<String>,
}

impl MongoDb {
    /// A server outside a replica set, with these extra arguments.
    pub fn standalone(arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(ToString::to_string).collect();
        Self { is_standalone: true, arguments, ..Self::default() }
    }

    /// A member of a larger replica set, which the caller initiates.
    pub fn member() -> Self {
        Self::standalone(&["--replSet", REPLICA_SET])
    }

    /// A server whose clock may be set back. It is standalone, because a replica set would write nothing until the
    /// clock had caught up.
    pub fn for_clock_changes() -> Self {
        Self::standalone(&[])
    }

    /// A server that supports error injection with `failCommand`.
    pub fn with_faults() -> Self {
        Self { is_standalone: false, ..Self::standalone(&["--setParameter", "enableTestCommands=1"]) }
    }

    /// Requires authentication. The initial user is `root`, with the password `hunter2`.
    pub fn with_users() -> Self {
        Self { has_users: true, ..Self::default() }
    }

    fn key_file(endpoint: &Endpoint) -> PathBuf {
        endpoint.directory.join("key")
    }
}

impl Program for MongoDb {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = Command::new(find_binary(&candidate_binaries("mongod"), "`ci/server.sh mongodb`")?);
        command.args(["--bind_ip", "127.0.0.1", "--port", &endpoint.port.to_string(), "--nounixsocket"]);
        command.arg("--dbpath").arg(endpoint.directory.join("data"));
        // By default it takes half of the memory, and hundreds of megabytes for files that are still empty.
        command.args(["--wiredTigerCacheSizeGB", "0.25", "--oplogSize", "64"]);
        command.args(["--wiredTigerEngineConfigString", "log=(file_max=4MB,prealloc=false)"]);
        command.args(["--setParameter", "diagnosticDataCollectionEnabled=false"]);
        if !self.is_standalone {
            command.args(["--replSet", REPLICA_SET]);
        }
        if self.has_users {
            // The minimum, since each test process hashes the password again, in a debug build.
            command.args(["--setParameter", "scramSHA256IterationCount=5000"]);
            // Members of a replica set authenticate each other with this file, even if there is only one.
            command.arg("--keyFile").arg(Self::key_file(endpoint));
        }
        command.args(&self.arguments);
        Ok(command)
    }

    fn prepare(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        fs::create_dir(endpoint.directory.join("data"))?;
        let key = Self::key_file(endpoint);
        fs::write(&key, "any text of six letters or more")?;
        Ok(fs::set_permissions(key, Permissions::from_mode(0o600))?)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        // The driver would wait for a server that does not listen yet.
        TcpStream::connect(endpoint.address())?;
        if self.is_standalone {
            return Ok(());
        }
        // The caller may be on a tokio runtime, and runtimes cannot be nested.
        let initiated =
            thread::scope(|scope| scope.spawn(|| initiate_replica_set(endpoint, self.has_users)).join());
        initiated.map_err(|_| "the driver of MongoDB panicked")?
    }

    fn url(&self, address: SocketAddr) -> String {
        let user = if self.has_users { "root:hunter2@" } else { "" };
        format!("mongodb://{user}{address}/?directConnection=true")
    }
}

/// The router of a sharded cluster.
#[derive(Debug)]
pub struct Router {
    pub config_server: SocketAddr,
    /// The port for a load balancer, which must speak the PROXY protocol.
    pub balancer_port: u16,
}

impl Program for Router {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = Command::new(find_binary(&candidate_binaries("mongos"), "`ci/server.sh mongodb`")?);
        command.args(["--bind_ip", "127.0.0.1", "--port", &endpoint.port.to_string(), "--nounixsocket"]);
        command.args(["--configdb", &format!("{REPLICA_SET}/{}", self.config_server)]);
        command.args(["--setParameter", &format!("loadBalancerPort={}", self.balancer_port)]);
        Ok(command)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        TcpStream::connect(endpoint.address())?;
        Ok(())
    }

    fn url(&self, address: SocketAddr) -> String {
        format!("mongodb://{address}")
    }
}

/// Initiates the replica set of a new server, and creates its first user if it `has_users`. Returns an error until the
/// server is the primary.
#[tokio::main(flavor = "current_thread")]
async fn initiate_replica_set(endpoint: &Endpoint, has_users: bool) -> Result<(), Failure> {
    let url = MongoDb::default().url(endpoint.address());
    let admin = Client::with_uri_str(url).await?.database("admin");
    let hello = admin.run_command(doc! {"hello": 1}).await?;
    if hello.get_bool("isWritablePrimary")? {
        if has_users {
            // The localhost exception allows creating the first user. This fails harmlessly after a restart.
            admin.run_command(doc! {"createUser": "root", "pwd": "hunter2", "roles": ["root"]}).await.ok();
        }
        return Ok(());
    }
    if !hello.contains_key("setName") {
        let member = doc! {"_id": 0, "host": endpoint.address().to_string()};
        admin.run_command(doc! {"replSetInitiate": {"_id": REPLICA_SET, "members": [member]}}).await?;
    }
    Err("the server is not the primary yet".into())
}

/// The binaries to try: from the `PATH`, then where `ci/server.sh mongodb` installs it.
fn candidate_binaries(name: &str) -> Vec<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(Path::new(&std::env::var_os("HOME")?).join(".cache")));
    let installed = cache.map(|cache| cache.join("lockattr/mongodb/bin").join(name));
    [PathBuf::from(name)].into_iter().chain(installed).collect()
}

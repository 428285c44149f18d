//! MongoDB, with all its data in a directory of its own.

use std::fs::{self, Permissions};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use mongodb::Client;
use mongodb::bson::doc;

use super::{Failure, Place, Program, found};

pub(crate) const SET: &str = "rs0";

/// A replica set of one member.
#[derive(Debug, Default)]
pub(crate) struct MongoDb {
    is_alone: bool,
    has_users: bool,
    arguments: Vec<String>,
}

impl MongoDb {
    /// A server outside a replica set, with these arguments besides.
    pub(crate) fn alone(arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(ToString::to_string).collect();
        Self { is_alone: true, arguments, ..Self::default() }
    }

    /// A member of a larger replica set, which the caller initiates.
    pub(crate) fn member() -> Self {
        Self::alone(&["--replSet", SET])
    }

    /// One whose clock may be set back. A member of a replica set then writes nothing until its clock has caught up.
    pub(crate) fn with_a_clock() -> Self {
        Self::alone(&[])
    }

    /// One that can be told to answer with errors (`failCommand`).
    pub(crate) fn with_faults() -> Self {
        Self { is_alone: false, ..Self::alone(&["--setParameter", "enableTestCommands=1"]) }
    }

    /// Lets only users in: `root`, whose password is `hunter2`, and those that it creates.
    pub(crate) fn with_users() -> Self {
        Self { has_users: true, ..Self::default() }
    }

    fn key(place: &Place) -> PathBuf {
        place.directory.join("key")
    }
}

impl Program for MongoDb {
    fn command(&self, place: &Place) -> Result<Command, Failure> {
        let mut command = Command::new(found(&programs(), "`ci/server.sh mongodb`")?);
        command.args(["--bind_ip", "127.0.0.1", "--port", &place.port.to_string(), "--nounixsocket"]);
        command.arg("--dbpath").arg(place.directory.join("data"));
        // By default it takes half of the memory, and hundreds of megabytes for files that are still empty.
        command.args(["--wiredTigerCacheSizeGB", "0.25", "--oplogSize", "64"]);
        command.args(["--wiredTigerEngineConfigString", "log=(file_max=4MB,prealloc=false)"]);
        command.args(["--setParameter", "diagnosticDataCollectionEnabled=false"]);
        if !self.is_alone {
            command.args(["--replSet", SET]);
        }
        if self.has_users {
            // The minimum, since each test process hashes the password again, in a debug build.
            command.args(["--setParameter", "scramSHA256IterationCount=5000"]);
            // Members of a replica set know each other by this file, even if there is only one.
            command.arg("--keyFile").arg(Self::key(place));
        }
        command.args(&self.arguments);
        Ok(command)
    }

    fn prepare(&self, place: &Place) -> Result<(), Failure> {
        fs::create_dir(place.directory.join("data"))?;
        let key = Self::key(place);
        fs::write(&key, "any text of six letters or more")?;
        Ok(fs::set_permissions(key, Permissions::from_mode(0o600))?)
    }

    fn asks(&self, place: &Place) -> Result<(), Failure> {
        // The driver would wait for a server that does not listen yet.
        TcpStream::connect(place.address())?;
        if self.is_alone {
            return Ok(());
        }
        // The caller may be on a runtime, which must not be blocked by another.
        let led = thread::scope(|scope| scope.spawn(|| lead(place, self.has_users)).join());
        led.map_err(|_| "the driver of MongoDB panicked")?
    }

    fn url(&self, address: SocketAddr) -> String {
        let user = if self.has_users { "root:hunter2@" } else { "" };
        format!("mongodb://{user}{address}/?directConnection=true")
    }
}

/// Makes a replica set of a new server, and its first user if it `has_users`. Returns an error until the server is its
/// primary.
#[tokio::main(flavor = "current_thread")]
async fn lead(place: &Place, has_users: bool) -> Result<(), Failure> {
    let url = MongoDb::default().url(place.address());
    let admin = Client::with_uri_str(url).await?.database("admin");
    let hello = admin.run_command(doc! {"hello": 1}).await?;
    if hello.get_bool("isWritablePrimary")? {
        if has_users {
            // Anybody on this machine may create the first one. After a restart there is one.
            admin.run_command(doc! {"createUser": "root", "pwd": "hunter2", "roles": ["root"]}).await.ok();
        }
        return Ok(());
    }
    if !hello.contains_key("setName") {
        let member = doc! {"_id": 0, "host": place.address().to_string()};
        admin.run_command(doc! {"replSetInitiate": {"_id": SET, "members": [member]}}).await?;
    }
    Err("the server is not the primary yet".into())
}

/// From the path, or from where `ci/server.sh mongodb` puts it.
fn programs() -> Vec<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(Path::new(&std::env::var_os("HOME")?).join(".cache")));
    let kept = cache.map(|cache| cache.join("lockattr/mongodb/bin/mongod"));
    [PathBuf::from("mongod")].into_iter().chain(kept).collect()
}

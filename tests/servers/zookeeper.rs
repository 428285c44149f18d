//! ZooKeeper: one server, or several that form an ensemble.

use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{Endpoint, Failure, Program, find_binary, free_port};

/// The jars of Debian's package and of its dependencies.
const JARS: [&str; 7] = [
    "zookeeper", "zookeeper-jute", "slf4j-api", "slf4j-simple", "metrics-core", "snappy-java", "netty-codec",
];
const JAR_DIRECTORY: &str = "/usr/share/java";

/// A ZooKeeper server. It serves clients on the port of its [`Endpoint`].
#[derive(Clone, Debug)]
pub struct ZooKeeper {
    number: usize,
    /// The configuration lines that list the ensemble's members. Empty for a standalone server.
    members: String,
    /// Further lines of the configuration.
    settings: String,
}

impl ZooKeeper {
    /// Sessions may be as long as any lease.
    pub fn standalone() -> Self {
        Self { number: 1, members: String::new(), settings: "maxSessionTimeout=700000\n".to_owned() }
    }

    /// The members of one ensemble. They serve requests only while a majority runs.
    pub fn ensemble(members: usize) -> Result<Vec<Self>, Failure> {
        let mut lines = String::from("initLimit=20\nsyncLimit=5\n");
        for number in 1..=members {
            let (peers, election) = (free_port()?, free_port()?);
            writeln!(lines, "server.{number}={}:{peers}:{election}", Ipv4Addr::LOCALHOST)?;
        }
        let member = |number| Self { number, members: lines.clone(), settings: String::new() };
        Ok((1..=members).map(member).collect())
    }

    /// Adds a line to its configuration.
    #[must_use]
    pub fn setting(mut self, setting: &str) -> Self {
        self.settings.push_str(setting);
        self.settings.push('\n');
        self
    }
}

/// The output of the `srvr` command.
pub fn describe(address: SocketAddr) -> Result<String, Failure> {
    let mut server = TcpStream::connect(address)?;
    server.set_read_timeout(Some(Duration::from_secs(5)))?;
    server.write_all(b"srvr")?;
    let mut reader = BufReader::new(server);
    let mut reply = String::new();
    reader.read_line(&mut reply)?;
    // A starting server can leave the connection open after this line.
    if !reply.contains("not currently serving") {
        reader.read_to_string(&mut reply)?;
    }
    Ok(reply)
}

impl Program for ZooKeeper {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = Command::new(find_binary(&["java".into()], "`default-jre-headless`")?);
        let data = endpoint.directory.join("data");
        fs::create_dir_all(&data)?;
        fs::write(data.join("myid"), self.number.to_string())?;
        let settings = endpoint.directory.join("zoo.cfg");
        let (directory, address, port) = (data.display(), Ipv4Addr::LOCALHOST, endpoint.port);
        fs::write(
            &settings,
            format!(
                "tickTime=2000\ndataDir={directory}\nclientPort={port}\nclientPortAddress={address}\n\
                 admin.enableServer=false\nmaxClientCnxns=0\n{}{}",
                self.members, self.settings
            ),
        )?;
        // Tune for a fast start. Skipping fsync is safe, because a killed process's writes stay in the page cache.
        command.args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]);
        command.args(["-Dzookeeper.forceSync=no", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]);
        command.arg("-cp").arg(class_path()?);
        command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(settings);
        Ok(command)
    }

    /// Any response will do for a member of an ensemble: it does not serve before the others run.
    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        let reply = describe(endpoint.address())?;
        if self.members.is_empty() && !reply.contains("Mode:") { Err(reply.into()) } else { Ok(()) }
    }

    fn url(&self, address: SocketAddr) -> String {
        format!("zookeeper://{address}")
    }
}

/// The class path: Debian's jars, or all those in the directory `LOCKATTR_TEST_ZOOKEEPER`.
fn class_path() -> Result<String, Failure> {
    if let Some(directory) = std::env::var_os("LOCKATTR_TEST_ZOOKEEPER").map(PathBuf::from) {
        return Ok(directory.join("*").display().to_string());
    }
    let jars = JARS.map(|name| Path::new(JAR_DIRECTORY).join(name).with_extension("jar"));
    match jars.iter().find(|jar| !jar.is_file()) {
        Some(jar) => {
            let jar = jar.display();
            Err(format!("this needs {jar}: on Debian and Ubuntu, `libzookeeper-java` installs it").into())
        }
        None => Ok(jars.map(|jar| jar.display().to_string()).join(":")),
    }
}

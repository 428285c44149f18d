//! Redis, or another server with its protocol.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{Endpoint, Failure, Program, find_binary};

/// The query of every URL for a test server. Otherwise each first call would wait for the grace period of a new server.
pub const NO_GRACE: &str = "?lockattr_grace=0";

/// A test server's URL with the default grace period.
pub fn with_grace(url: &str) -> String {
    url.replace(NO_GRACE, "")
}

/// A server without persistence, unless its arguments enable it.
#[derive(Debug, Default)]
pub struct Redis {
    arguments: Vec<String>,
    /// Options for the locker, at the end of the URL.
    url_options: &'static str,
    is_settled: bool,
}

impl Redis {
    /// A server with these extra arguments. The first may be a configuration file.
    pub fn with(arguments: &[&str]) -> Self {
        Self { arguments: arguments.iter().map(ToString::to_string).collect(), ..Self::default() }
    }

    /// Acts like a server that has long been up: its URL is plain, yet no call waits for a grace period.
    pub fn settled() -> Self {
        Self { is_settled: true, ..Self::default() }
    }

    /// Syncs each write to disk before replying. With `appendfsync everysec` a crash can undo an acknowledged write.
    pub fn durable() -> Self {
        Self::with(&["--appendonly", "yes", "--appendfsync", "always"])
    }

    /// Evicts random keys when its memory is full, like a cache.
    pub fn evicting() -> Self {
        let arguments = ["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-random"];
        Self { url_options: "&allow_eviction=true", ..Self::with(&arguments) }
    }

    /// A replica of the server on this port. It counts as ready once it has synchronized.
    pub fn replica_of(port: u16) -> Self {
        Self::with(&["--replicaof", "127.0.0.1", &port.to_string()])
    }

    /// Adds command-line arguments.
    #[must_use]
    pub fn args(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
        self
    }

    /// Sends a command, and returns the raw RESP reply.
    pub fn send(address: SocketAddr, command: &[&str]) -> Result<String, Failure> {
        let mut stream = TcpStream::connect(address)?;
        // A paused server would never reply.
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        write!(stream, "*{}\r\n", command.len())?;
        for word in command {
            write!(stream, "${}\r\n{word}\r\n", word.len())?;
        }
        // Redis 8 flushes in the background, and does not count the command if its client has left by then.
        stream.peek(&mut [0])?;
        stream.shutdown(Shutdown::Write)?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply)?;
        Ok(reply)
    }

    /// The server's program.
    pub(super) fn binary_path() -> Result<PathBuf, Failure> {
        let program = std::env::var_os("LOCKATTR_REDIS_SERVER").unwrap_or_else(|| "redis-server".into());
        find_binary(&[program.into()], "`apt-get install redis-server`")
    }

    /// From now on, and until its restart, the replicas of this primary miss its writes.
    pub fn stop_replication(address: SocketAddr) -> Result<(), Failure> {
        Self::send(address, &["ACL", "SETUSER", "default", "-psync", "-sync"])?;
        Self::send(address, &["CLIENT", "KILL", "TYPE", "replica"]).map(drop)
    }

    /// Writes this many extra keys of 64 KiB.
    pub fn fill(address: SocketAddr, count: usize) -> Result<(), Failure> {
        const SIZE: usize = 64 * 1024;
        let mut stream = TcpStream::connect(address)?;
        for number in 0..count {
            let key = format!("fill:{number}");
            write!(stream, "*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${SIZE}\r\n", key.len())?;
            stream.write_all(&vec![b'x'; SIZE])?;
            stream.write_all(b"\r\n")?;
            let mut reply = [0; 5];
            stream.read_exact(&mut reply)?;
            if !reply.starts_with(b"+OK") {
                return Err(String::from_utf8_lossy(&reply).into());
            }
        }
        Ok(())
    }

    pub fn socket_path(directory: &Path) -> PathBuf {
        directory.join("s")
    }
}

impl Program for Redis {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = Command::new(Self::binary_path()?);
        let mut arguments = self.arguments.iter();
        if self.arguments.first().is_some_and(|first| Path::new(first).is_absolute()) {
            command.args(arguments.next());
        } else {
            command.args(["--bind", "127.0.0.1", "--save", "", "--daemonize", "no"]);
            // Synchronize a replica immediately, instead of waiting some seconds for more replicas.
            command.args(["--repl-diskless-sync-delay", "0"]);
        }
        command.args(arguments).args(["--port", &endpoint.port.to_string()]);
        command.arg("--unixsocket").arg(Self::socket_path(&endpoint.directory));
        command.arg("--dir").arg(&endpoint.directory);
        Ok(command)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        let reply = match endpoint.port {
            0 => ping(UnixStream::connect(Self::socket_path(&endpoint.directory))?)?,
            _ => ping(TcpStream::connect(endpoint.address())?)?,
        };

        let mut arguments = self.arguments.iter().skip_while(|argument| *argument != "--replicaof");
        if endpoint.port != 0
            && let Some(primary) = arguments.nth(2)
            // Sentinels may have promoted it already.
            && !Self::send(endpoint.address(), &["INFO", "replication"])?.contains("role:master")
        {
            let primary = SocketAddr::new(endpoint.address().ip(), primary.parse()?);
            let state = Self::send(primary, &["INFO", "replication"])?;
            let replicas = state.matches("state=online").count();
            if !state.contains(&format!("port={},state=online", endpoint.port)) {
                return Err(state.into());
            }

            // A replica receives no writes before its first offset acknowledgement, which it sends once a second.
            let mut stream = TcpStream::connect(primary)?;
            write!(stream, "SET ready 1 PX 1\r\nWAIT {replicas} 1500\r\nQUIT\r\n")?;
            let mut replies = String::new();
            stream.read_to_string(&mut replies)?;
            return if replies.contains(&format!(":{replicas}\r\n")) { Ok(()) } else { Err(replies.into()) };
        }

        // A missing marker starts no grace period after a flush.
        if self.is_settled {
            Self::send(endpoint.address(), &["FLUSHALL"])?;
        }

        // A server that requires a password is ready, too.
        if reply.starts_with(b"+PONG") || reply.starts_with(b"-NOAU") {
            return Ok(());
        }
        Err(String::from_utf8_lossy(&reply).into())
    }

    fn url(&self, address: SocketAddr) -> String {
        let query = if self.is_settled { "" } else { NO_GRACE };
        format!("redis://{address}{query}{}", self.url_options)
    }
}

fn ping(mut stream: impl Read + Write) -> Result<[u8; 5], Failure> {
    stream.write_all(b"PING\r\n")?;
    let mut reply = [0; 5];
    stream.read_exact(&mut reply)?;
    Ok(reply)
}

//! Real servers on the loopback interface, each with a dedicated directory, for tests, torture and benches.
//!
//! Invariant: a server exits with the process that started it, or a shared one with its test run, even after a crash.
#![cfg(unix)]
#![allow(missing_docs, missing_debug_implementations, reason = "only tests use this API")]
#![allow(
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::must_use_candidate,
    reason = "likewise"
)]

pub mod clock;
pub mod cluster;
pub mod dynamodb;
pub mod etcd;
pub mod kubernetes;
pub mod kvrocks;
pub mod mariadb;
#[cfg(feature = "mongodb")]
pub mod mongodb;
pub mod nats;
mod nobody;
pub mod pair;
pub mod postgres;
mod process;
pub mod proxy;
pub mod redis;
pub mod s3;
pub mod sentinel;
pub mod shared;
mod template;
pub mod zookeeper;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use self::process::ServerProcess;
pub use self::shared::free_port;

pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A fresh database starts in a second or two, but a loaded machine may need much longer.
const SERVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Another process may take a port between its choice and its use.
const MAX_START_ATTEMPTS: usize = 5;

/// A server's program, and how to use it.
pub trait Program: Send {
    /// The command that starts the server. If the binary is missing, the error names the package to install.
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure>;

    /// Prepares the directory, once, before the first start.
    fn prepare(&self, _endpoint: &Endpoint) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns an error until the server is ready.
    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure>;

    /// The URL that a locker opens, for the server or its proxy at this address.
    fn url(&self, address: SocketAddr) -> String;
}

impl Program for Box<dyn Program> {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        self.as_ref().command(endpoint)
    }

    fn prepare(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        self.as_ref().prepare(endpoint)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        self.as_ref().check_ready(endpoint)
    }

    fn url(&self, address: SocketAddr) -> String {
        self.as_ref().url(address)
    }
}

/// A server's directory and port.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub directory: PathBuf,
    /// A port of the loopback interface; 0 if the server only has a socket in its directory.
    pub port: u16,
}

impl Endpoint {
    pub fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }
}

/// A running server. Its directory is deleted with it, unless the caller chose the directory.
pub struct Server {
    program: Box<dyn Program>,
    process: Option<ServerProcess>,
    pub endpoint: Endpoint,
    owns_directory: bool,
}

impl Server {
    /// Starts a server in a temporary directory, on a free port.
    pub fn start(program: impl Program + 'static) -> Result<Self, Failure> {
        Self::in_temporary_directory(|directory| Self::start_in(program, directory))
    }

    /// Like `start`, but the server only listens on a Unix socket in its directory.
    pub fn start_without_port(program: impl Program + 'static) -> Result<Self, Failure> {
        Self::in_temporary_directory(|directory| {
            let endpoint = Endpoint { directory: directory.to_owned(), port: 0 };
            program.prepare(&endpoint)?;
            let running = Some(start_and_wait(&program, &endpoint)?);
            Ok(Self { program: Box::new(program), process: running, endpoint, owns_directory: false })
        })
    }

    fn in_temporary_directory(start: impl FnOnce(&Path) -> Result<Self, Failure>) -> Result<Self, Failure> {
        // Use the system's temporary directory, because the path of a Unix socket is limited to about 100 bytes.
        let directory = tempfile::Builder::new().prefix("lockattr-server-").tempdir()?.keep();
        match start(&directory) {
            Ok(mut server) => {
                server.owns_directory = true;
                Ok(server)
            }
            Err(error) => {
                fs::remove_dir_all(&directory).ok();
                Err(error)
            }
        }
    }

    /// Like `start`, but in a directory that is not deleted with the server.
    pub fn start_in(program: impl Program + 'static, directory: &Path) -> Result<Self, Failure> {
        Self::start_boxed(Box::new(program), directory)
    }

    fn start_boxed(program: Box<dyn Program>, directory: &Path) -> Result<Self, Failure> {
        let mut failure = None;
        for attempt in 0..MAX_START_ATTEMPTS {
            let endpoint = Endpoint { directory: directory.to_owned(), port: free_port()? };
            if attempt == 0 {
                program.prepare(&endpoint)?;
            }
            match start_and_wait(program.as_ref(), &endpoint) {
                Ok(running) => {
                    return Ok(Self { program, process: Some(running), endpoint, owns_directory: false });
                }
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| "the server was not started".into()))
    }

    pub fn url(&self) -> String {
        self.url_at(self.endpoint.address())
    }

    /// The URL for a proxy in front of the server.
    pub fn url_at(&self, address: SocketAddr) -> String {
        self.program.url(address)
    }

    /// Sends SIGSTOP, and returns once the server has stopped.
    pub fn pause(&self) -> Result<(), Failure> {
        self.process.as_ref().map_or(Ok(()), ServerProcess::pause)
    }

    pub fn resume(&self) -> Result<(), Failure> {
        self.process.as_ref().map_or(Ok(()), |running| running.signal(Signal::CONT))
    }

    /// Asks the server to read its configuration again.
    pub fn reload(&self) -> Result<(), Failure> {
        self.process.as_ref().map_or(Ok(()), |running| running.signal(Signal::HUP))
    }

    /// Sends SIGKILL, and waits for the server to exit.
    pub fn kill(&mut self) -> Result<(), Failure> {
        self.process.take().map_or(Ok(()), ServerProcess::kill)
    }

    /// Sends SIGTERM, and waits for the server to exit.
    pub fn terminate(&mut self) -> Result<(), Failure> {
        if let Some(process) = &self.process {
            process.signal(Signal::TERM)?;
            sentinel::wait_until("a graceful shutdown", || Ok(process.has_exited()))?;
        }
        self.kill()
    }

    /// Restarts a killed server on its existing data.
    pub fn restart(&mut self) -> Result<(), Failure> {
        self.process = Some(start_and_wait(self.program.as_ref(), &self.endpoint)?);
        Ok(())
    }

    /// Like `restart`, but with other settings.
    pub fn restart_as(&mut self, program: impl Program + 'static) -> Result<(), Failure> {
        self.program = Box::new(program);
        self.restart()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill().ok();
        if self.owns_directory {
            fs::remove_dir_all(&self.endpoint.directory).ok();
        }
    }
}

/// Starts the server and waits until it is ready.
fn start_and_wait(program: &dyn Program, endpoint: &Endpoint) -> Result<ServerProcess, Failure> {
    let running = ServerProcess::start(&program.command(endpoint)?, &endpoint.directory)?;
    let started = Instant::now();
    loop {
        let ready = program.check_ready(endpoint);
        let has_ended = running.has_exited();
        let Err(error) = ready else {
            if !has_ended {
                return Ok(running);
            }
            return Err("another server has its port".into());
        };
        if has_ended || started.elapsed() > SERVER_TIMEOUT {
            let log = running.log();
            running.kill()?;
            return Err(format!("the server does not answer: {error}\n{log}").into());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The first of `programs` that runs. The error names the package to install.
pub fn find_binary(programs: &[PathBuf], package: &str) -> Result<PathBuf, Failure> {
    let starts = |program: &&PathBuf| {
        let mut version = Command::new(program);
        version.arg("--version").stdout(Stdio::null()).stderr(Stdio::null());
        version.status().is_ok_and(|status| status.success())
    };
    programs.iter().find(starts).cloned().ok_or_else(|| {
        let names: Vec<_> = programs.iter().map(|program| program.display().to_string()).collect();
        format!("this needs {}: on Debian and Ubuntu, {package} installs it", names.join(" or ")).into()
    })
}

/// A program where `ci/server.sh` installs its package, or else on the `PATH`.
fn conda_binary(package: &str, name: &str) -> PathBuf {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(Path::new(&std::env::var_os("HOME")?).join(".cache")));
    let installed = cache.map(|cache| cache.join(format!("lockattr/{package}/bin/{name}")));
    installed.filter(|path| path.exists()).unwrap_or_else(|| name.into())
}

/// The number on the line that starts with `name`, in a server's statistics. etcd prints large ones with an exponent.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is a count")]
pub fn number_after(text: &str, name: &str) -> Result<u64, Failure> {
    let value = text.lines().find_map(|line| line.strip_prefix(name));
    Ok(value.ok_or_else(|| format!("`{name}` is missing"))?.trim().parse::<f64>()? as u64)
}

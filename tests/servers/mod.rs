//! Real servers, each with a directory of its own on the loopback interface, for tests, torture and benches.
//!
//! Invariant: a server ends with the process that started it, or a shared one with its test run, even after a crash.
#![allow(dead_code, reason = "each binary that includes this module uses a part of it")]

pub(crate) mod clock;
#[cfg(feature = "redis")]
pub(crate) mod cluster;
pub(crate) mod etcd;
pub(crate) mod kubernetes;
#[cfg(feature = "mysql")]
pub(crate) mod mariadb;
#[cfg(feature = "mongodb")]
pub(crate) mod mongodb;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod nobody;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
pub(crate) mod proxy;
mod running;

#[cfg(feature = "redis")]
pub(crate) mod redis;
#[cfg(feature = "redis")]
pub(crate) mod sentinel;
pub(crate) mod shared;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod template;
pub(crate) mod zookeeper;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use self::running::Running;
pub(crate) use self::shared::free_port;

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A fresh database starts in a second or two, but a loaded machine may need much longer.
const PATIENCE: Duration = Duration::from_secs(60);
/// Another process may take a port between its choice and its use.
const TRIES: usize = 5;

/// A server's program, and how to use it.
pub(crate) trait Program: Send {
    /// The command that starts the server. If the program is missing, the error says what to install.
    fn command(&self, place: &Place) -> Result<Command, Failure>;

    /// Prepares the directory, once, before the first start.
    fn prepare(&self, _place: &Place) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns an error until the server answers.
    fn asks(&self, place: &Place) -> Result<(), Failure>;

    /// The URL that a locker opens, for the server at this address or for a proxy before it.
    fn url(&self, address: SocketAddr) -> String;
}

impl Program for Box<dyn Program> {
    fn command(&self, place: &Place) -> Result<Command, Failure> {
        self.as_ref().command(place)
    }

    fn prepare(&self, place: &Place) -> Result<(), Failure> {
        self.as_ref().prepare(place)
    }

    fn asks(&self, place: &Place) -> Result<(), Failure> {
        self.as_ref().asks(place)
    }

    fn url(&self, address: SocketAddr) -> String {
        self.as_ref().url(address)
    }
}

/// A server's directory and port.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) directory: PathBuf,
    /// A port of the loopback interface; 0 if the server only has a socket in its directory.
    pub(crate) port: u16,
}

impl Place {
    pub(crate) fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }
}

/// A running server. Its directory is deleted with it, unless the caller chose the directory.
pub(crate) struct Server {
    program: Box<dyn Program>,
    running: Option<Running>,
    pub(crate) place: Place,
    is_own: bool,
}

impl Server {
    /// Starts a server in a directory of its own, on a free port.
    pub(crate) fn start(program: impl Program + 'static) -> Result<Self, Failure> {
        Self::in_own_directory(|directory| Self::start_in(program, directory))
    }

    /// The same without a port: the server only has a socket in its directory.
    pub(crate) fn start_without_port(program: impl Program + 'static) -> Result<Self, Failure> {
        Self::in_own_directory(|directory| {
            let place = Place { directory: directory.to_owned(), port: 0 };
            program.prepare(&place)?;
            let running = Some(run(&program, &place)?);
            Ok(Self { program: Box::new(program), running, place, is_own: false })
        })
    }

    fn in_own_directory(start: impl FnOnce(&Path) -> Result<Self, Failure>) -> Result<Self, Failure> {
        // Use the system's directory for temporary files, because a socket's path has at most some hundred bytes.
        let directory = tempfile::Builder::new().prefix("lockattr-server-").tempdir()?.keep();
        match start(&directory) {
            Ok(mut server) => {
                server.is_own = true;
                Ok(server)
            }
            Err(error) => {
                fs::remove_dir_all(&directory).ok();
                Err(error)
            }
        }
    }

    /// The same in a directory that stays.
    pub(crate) fn start_in(program: impl Program + 'static, directory: &Path) -> Result<Self, Failure> {
        Self::start_boxed(Box::new(program), directory)
    }

    fn start_boxed(program: Box<dyn Program>, directory: &Path) -> Result<Self, Failure> {
        let mut failure = None;
        for attempt in 0..TRIES {
            let place = Place { directory: directory.to_owned(), port: free_port()? };
            if attempt == 0 {
                program.prepare(&place)?;
            }
            match run(program.as_ref(), &place) {
                Ok(running) => return Ok(Self { program, running: Some(running), place, is_own: false }),
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| "the server was not started".into()))
    }

    pub(crate) fn url(&self) -> String {
        self.url_at(self.place.address())
    }

    /// The URL for a proxy before the server.
    pub(crate) fn url_at(&self, address: SocketAddr) -> String {
        self.program.url(address)
    }

    /// Sends SIGSTOP, and returns once the server has stopped.
    pub(crate) fn pause(&self) -> Result<(), Failure> {
        self.running.as_ref().map_or(Ok(()), Running::pause)
    }

    pub(crate) fn resume(&self) -> Result<(), Failure> {
        self.running.as_ref().map_or(Ok(()), |running| running.signal(Signal::CONT))
    }

    /// Ends the server like a crash.
    pub(crate) fn kill(&mut self) -> Result<(), Failure> {
        self.running.take().map_or(Ok(()), Running::kill)
    }

    /// Starts the killed server again, with the data that it has left.
    pub(crate) fn start_again(&mut self) -> Result<(), Failure> {
        self.running = Some(run(self.program.as_ref(), &self.place)?);
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill().ok();
        if self.is_own {
            fs::remove_dir_all(&self.place.directory).ok();
        }
    }
}

/// Starts the program and waits until it answers.
fn run(program: &dyn Program, place: &Place) -> Result<Running, Failure> {
    let running = Running::start(&program.command(place)?, &place.directory)?;
    let started = Instant::now();
    loop {
        let asked = program.asks(place);
        let has_ended = running.has_ended();
        let Err(error) = asked else {
            if !has_ended {
                return Ok(running);
            }
            return Err("another server has its port".into());
        };
        if has_ended || started.elapsed() > PATIENCE {
            let log = running.log();
            running.kill()?;
            return Err(format!("the server does not answer: {error}\n{log}").into());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The first of the programs that can be started. An error says what to install.
pub(crate) fn found(programs: &[PathBuf], package: &str) -> Result<PathBuf, Failure> {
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

//! What the processes of a test run share: servers and ports. Under nextest, each test is a process.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::parent_id;
use std::path::PathBuf;

use rustix::fs::{FlockOperation, flock};

use super::{Endpoint, Failure, Program, Server};

/// The file with the port of a shared server. It exists once the server is ready.
const PORT_FILE: &str = "port";

impl Server {
    /// A server that all tests of this run and their child processes share. The first of them starts it, and it exits
    /// with the run.
    pub fn shared(name: &str, program: impl FnOnce() -> Box<dyn Program>) -> Result<Endpoint, Failure> {
        let (owner, runs) = match std::env::var("NEXTEST_RUN_ID") {
            // Shortened, because the path of a Unix socket is limited.
            Ok(run) => (parent_id(), vec![run.chars().take(8).collect()]),
            Err(_) => (std::process::id(), vec![std::process::id().to_string(), parent_id().to_string()]),
        };
        let directory = |run: &String| std::env::temp_dir().join(format!("lockattr-{name}-of-{run}"));
        let _starting = lock(name)?;
        for directory in runs.iter().map(directory) {
            if let Ok(port) = fs::read_to_string(directory.join(PORT_FILE)) {
                return Ok(Endpoint { directory, port: port.parse()? });
            }
        }
        let directory = directory(&runs[0]);
        fs::remove_dir_all(&directory).ok();
        fs::create_dir(&directory)?;
        let mut server = Self::start_boxed(program(), &directory)?;
        server.process.take().ok_or("the server has exited")?.detach_until_exit_of(owner)?;
        fs::write(directory.join(PORT_FILE), server.endpoint.port.to_string())?;
        Ok(server.endpoint.clone())
    }
}

/// A mutex across the threads and processes of this user.
pub struct FileLock(File);

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing is not enough while a forked child has the file open.
        flock(&self.0, FlockOperation::Unlock).ok();
    }
}

/// The directory for files that outlive a test.
pub(super) fn user_directory() -> io::Result<PathBuf> {
    let directory =
        std::env::temp_dir().join(format!("lockattr-tests-{}", rustix::process::geteuid().as_raw()));
    fs::create_dir_all(&directory)?;
    Ok(directory)
}

pub fn lock(name: &str) -> io::Result<FileLock> {
    let directory = user_directory()?;
    let file =
        File::options().read(true).write(true).create(true).truncate(false).open(directory.join(name))?;
    flock(&file, FlockOperation::LockExclusive)?;
    Ok(FileLock(file))
}

/// An unused port. It is below the system's ephemeral range, and all tests draw from one counter, so a server that was
/// killed finds its port free again.
pub fn free_port() -> io::Result<u16> {
    let counter = lock("ports")?;
    // A new, empty file leaves this starting point, which keeps runs with separate temporary directories apart.
    let mut bytes = std::process::id().wrapping_mul(199).to_le_bytes();
    counter.0.read_at(&mut bytes, 0)?;
    let mut next = u32::from_le_bytes(bytes);
    loop {
        next = next.wrapping_add(1);
        let port = 10_000 + (next % 20_000) as u16;
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            bound => return bound.and(counter.0.write_all_at(&next.to_le_bytes(), 0)).map(|()| port),
        }
    }
}

//! A server whose wall clock can be set.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{Endpoint, Failure, Program};

const SHIM_SOURCE: &str = include_str!("clock.c");
const OFFSET_FILE: &str = "clock.shift";
const SHIM_FILE: &str = "clock.so";

/// Makes `command` use the [`Clock`] in `directory`.
pub fn preload<'a>(command: &'a mut Command, directory: &Path) -> &'a mut Command {
    command.env("LD_PRELOAD", directory.join(SHIM_FILE)).env("LOCKATTR_CLOCK", directory.join(OFFSET_FILE))
}

/// How far a server's wall clock is ahead of the machine's.
#[derive(Debug)]
pub struct Clock {
    offset_file: File,
    offset_nanos: i64,
}

impl Clock {
    /// Builds a library that shifts a program's clock, in this directory, which must outlive the program.
    pub fn new(directory: &Path) -> Result<Self, Failure> {
        let [source, shift, shim] = ["clock.c", OFFSET_FILE, SHIM_FILE].map(|name| directory.join(name));
        fs::write(&source, SHIM_SOURCE)?;
        let built =
            Command::new("cc").args(["-shared", "-fPIC", "-O2", "-o"]).arg(&shim).arg(source).output()?;
        if !built.status.success() {
            return Err(String::from_utf8_lossy(&built.stderr).into());
        }
        fs::write(&shift, [0; 16])?;
        // Servers may run as another user.
        for (path, mode) in [(directory, 0o755), (&*shift, 0o644), (&*shim, 0o755)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
        }
        Ok(Self { offset_file: File::options().write(true).open(&shift)?, offset_nanos: 0 })
    }

    pub fn forward(&mut self, by: Duration) -> Result<(), Failure> {
        self.set_offset(self.offset_nanos + i64::try_from(by.as_nanos())?)
    }

    pub fn back(&mut self, by: Duration) -> Result<(), Failure> {
        self.set_offset(self.offset_nanos - i64::try_from(by.as_nanos())?)
    }

    /// Stops the clock at this time since 1970.
    pub fn freeze_at(&self, time: Duration) -> Result<(), Failure> {
        Ok(self.offset_file.write_all_at(&i64::try_from(time.as_nanos())?.to_ne_bytes(), 8)?)
    }

    fn set_offset(&mut self, nanos: i64) -> Result<(), Failure> {
        self.offset_nanos = nanos;
        // The server has mapped this file into its memory, so it sees the change when it next reads its clock.
        self.offset_file.write_all_at(&nanos.to_ne_bytes(), 0)?;

        // Valkey 9.1 extrapolates from its last reading for up to a millisecond.
        std::thread::sleep(Duration::from_millis(2));
        Ok(())
    }
}

/// A program whose clock can be set.
pub struct Clocked<P> {
    program: P,
    directory: PathBuf,
}

impl<P: Program> Clocked<P> {
    /// The directory must outlive the program.
    pub fn new(program: P, directory: &Path) -> Result<(Self, Clock), Failure> {
        Ok((Self { program, directory: directory.to_owned() }, Clock::new(directory)?))
    }
}

impl<P: Program> Program for Clocked<P> {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = self.program.command(endpoint)?;
        preload(&mut command, &self.directory);
        Ok(command)
    }

    fn prepare(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        self.program.prepare(endpoint)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        self.program.check_ready(endpoint)
    }

    fn url(&self, address: SocketAddr) -> String {
        self.program.url(address)
    }
}

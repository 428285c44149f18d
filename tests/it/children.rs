//! Child processes that run one test of this binary, with an environment variable that selects their role. They
//! communicate with their parent through files in a directory.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Far longer than any step of a child takes.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// A child that is killed when this is dropped, so that it does not outlive its test.
pub(crate) struct ChildProcess(pub(crate) Child);

impl ChildProcess {
    pub(crate) fn start(test: &str, variable: &str, part: impl AsRef<OsStr>) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", test, "--nocapture"]).env(variable, part).stdout(Stdio::null());
        Self(command.spawn().unwrap())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits for a file and reads it.
pub(crate) async fn wait_for_file(directory: &Path, name: &str) -> String {
    let started = Instant::now();
    while started.elapsed() < STEP_TIMEOUT {
        if let Ok(text) = fs::read_to_string(directory.join(name)) {
            return text;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("no process wrote {name} within {STEP_TIMEOUT:?}");
}

/// Writes a file atomically, so that no reader sees half of it.
pub(crate) fn write_file(directory: &Path, name: &str, text: &str) {
    let draft = directory.join(format!("{name}.draft"));
    fs::write(&draft, text).unwrap();
    fs::rename(&draft, directory.join(name)).unwrap();
}

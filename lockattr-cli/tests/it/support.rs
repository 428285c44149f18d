//! A user with a state folder of its own, for starting `lockattr`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// Far more than anything here takes, and less than the timeout of a test, which would not name the event.
const PATIENCE: Duration = Duration::from_secs(45);

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_lockattr");

pub(crate) struct User {
    home: TempDir,
    url: Option<String>,
}

impl User {
    /// A user that names no store.
    pub(crate) fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap(), url: None }
    }

    /// A user that names this store.
    pub(crate) fn of(url: &str) -> Self {
        Self { url: Some(url.to_owned()), ..Self::new() }
    }

    /// A file that commands may write; they run in its directory.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub(crate) fn at_home(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"LOCKATTR_"))
        {
            command.env_remove(name);
        }
        command.env("XDG_STATE_HOME", self.home.path()).current_dir(self.home.path());
        if let Some(url) = &self.url {
            command.env("LOCKATTR_URL", url);
        }
        // So that shells find it by its name.
        let directory = Path::new(BINARY).parent().unwrap().display();
        command.env("PATH", format!("{directory}:{}", std::env::var("PATH").unwrap()));
        command.stdin(Stdio::null());
        // SAFETY: the function allocates nothing, and calls only the async-signal-safe `signal`.
        unsafe { command.pre_exec(reset_signals) };
        command
    }

    /// `lockattr` with these words, of which none has a blank.
    pub(crate) fn lockattr(&self, words: &str) -> Command {
        let mut command = self.at_home(BINARY);
        command.args(words.split_whitespace());
        command
    }

    /// `lockattr run` with these words, and a text for the shell.
    pub(crate) fn shell(&self, words: &str, text: &str) -> Command {
        let mut command = self.lockattr(&format!("run {words}"));
        command.args(["-c", text]);
        command
    }

    /// The answer of `show --json`.
    pub(crate) fn show(&self, key: &str) -> Value {
        let output = self.lockattr("show --json").arg(key).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    pub(crate) fn state(&self, key: &str) -> String {
        self.show(key)["state"].as_str().unwrap().to_owned()
    }

    /// Starts a holder, and waits until its command has said `started`, which writes its process id into the file `pid`.
    pub(crate) fn hold(&self, words: &str, text: &str) -> Child {
        fs::remove_file(self.file("pid")).ok();
        let text = format!("started() {{ echo $$ > new; mv new pid; }}; {text}");
        let child = self.shell(words, &text).stderr(Stdio::piped()).spawn().unwrap();
        eventually("the command starts", || self.file("pid").exists());
        child
    }

    /// The number in a file, once a command has written it.
    pub(crate) fn number(&self, name: &str) -> i32 {
        let read = || fs::read_to_string(self.file(name)).ok()?.trim().parse().ok();
        eventually(&format!("there is a number in {name}"), || read().is_some());
        read().unwrap()
    }
}

/// Ignored signals are inherited, as under `nohup` or in a background job, and `lockattr` keeps ignoring them.
fn reset_signals() -> std::io::Result<()> {
    use nix::sys::signal::{SigHandler, Signal, signal};

    for ignored in Signal::iterator().filter(|signal| !matches!(signal, Signal::SIGKILL | Signal::SIGSTOP)) {
        // SAFETY: the default disposition runs no code of this process.
        unsafe { signal(ignored, SigHandler::SigDfl) }?;
    }
    Ok(())
}

/// The exit code as a shell has it.
pub(crate) fn code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap())
}

/// All that was said.
pub(crate) fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

pub(crate) fn send(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

pub(crate) fn send_to(child: &Child, signal: Signal) {
    send(child.id().try_into().unwrap(), signal);
}

/// Has a run end, which frees its lock.
pub(crate) fn stop(mut child: Child) {
    send_to(&child, Signal::TERM);
    child.wait().unwrap();
}

/// The letter of the process's state (`proc_pid_stat(5)`); `None` if there is no such process.
fn state(pid: i32) -> Option<char> {
    fs::read_to_string(format!("/proc/{pid}/stat")).ok()?.rsplit_once(") ")?.1.chars().next()
}

/// Whether the process runs; one that nobody has collected yet does not.
pub(crate) fn runs(pid: i32) -> bool {
    !matches!(state(pid), None | Some('Z' | 'X'))
}

pub(crate) fn is_stopped(pid: i32) -> bool {
    state(pid) == Some('T')
}

pub(crate) fn eventually(what: &str, is_so: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_so() {
        assert!(started.elapsed() < PATIENCE, "it does not come to this: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

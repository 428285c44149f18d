//! A server's process.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::sentinel::wait_until;
use super::{Failure, SERVER_TIMEOUT};

/// Starts the server in the directory, and prints its process id. It kills the server when it reads an empty line, when
/// its input ends, or when the process whose id it reads has exited. In the last two cases the test is gone, so it also
/// deletes a temporary directory. It waits for the server's exit, because a restarted server may check for its old
/// process.
const SUPERVISOR_SCRIPT: &str = r#"cd "$1" || exit 1; own=$2; shift 2; "$@" >>log 2>&1 & echo $!
    if read -r owner && [ -z "$owner" ]; then own=; fi
    while [ "$owner" ] && kill -0 "$owner"; do sleep 1; done
    kill -9 $! $(cat /proc/$!/task/$!/children); wait $!; if [ "$own" ]; then rm -rf "$PWD"; fi"#;

#[derive(Debug)]
pub(crate) struct ServerProcess {
    supervisor: Child,
    pid: Pid,
    directory: PathBuf,
}

impl ServerProcess {
    /// The server's output goes to the file `log` in the directory.
    pub(crate) fn start(command: &Command, directory: &Path) -> Result<Self, Failure> {
        let is_temporary = directory.starts_with(std::env::temp_dir());
        let mut supervisor = Command::new("sh");
        supervisor.args(["-c", SUPERVISOR_SCRIPT, "sh"]).arg(directory).arg(if is_temporary {
            "own"
        } else {
            ""
        });

        // A test that times out is killed with its process group, and the supervisor has to survive that to clean up.
        // A session also gets its own share of the CPU on Linux, without which MongoDB starves on a busy machine.
        // SAFETY: `setsid` is async-signal-safe, and the closure allocates nothing.
        unsafe { supervisor.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };

        supervisor.arg(command.get_program()).args(command.get_args());
        // The scripts tune the compiler's allocator, which some servers use too.
        supervisor.env_remove("MALLOC_CONF");
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => supervisor.env(name, value),
                None => supervisor.env_remove(name),
            };
        }

        let mut supervisor =
            supervisor.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let mut pid = String::new();
        BufReader::new(supervisor.stdout.take().ok_or("no output")?).read_line(&mut pid)?;
        let pid = Pid::from_raw(pid.trim().parse()?).ok_or("no process id")?;
        Ok(Self { supervisor, pid, directory: directory.to_owned() })
    }

    /// Sends the signal to the server, and to the processes that the server has started.
    pub(crate) fn signal(&self, signal: Signal) -> Result<(), Failure> {
        kill_process(self.pid, signal)?;
        for child in descendants(self.pid) {
            // The process may have ended meanwhile.
            kill_process(child, signal).ok();
        }
        Ok(())
    }

    /// SIGSTOP is asynchronous: until every thread has stopped, the server may still serve a request.
    pub(crate) fn pause(&self) -> Result<(), Failure> {
        let started = Instant::now();
        while started.elapsed() < SERVER_TIMEOUT {
            // Repeated, since the server may have forked meanwhile.
            self.signal(Signal::STOP)?;
            if is_stopped(self.pid) && descendants(self.pid).into_iter().all(is_stopped) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Err("the server did not stop".into())
    }

    /// Keeps the server running until the process `owner` exits.
    pub(crate) fn detach_until_exit_of(mut self, owner: u32) -> Result<(), Failure> {
        writeln!(self.supervisor.stdin.take().ok_or("no input")?, "{owner}")?;
        std::mem::forget(self);
        Ok(())
    }

    pub(crate) fn has_exited(&self) -> bool {
        // The supervisor reaps the process only on request, so its id cannot have been reused.
        has_exited(self.pid)
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    /// Sends SIGKILL, and waits for the server and its children to exit. A new child still has the listening socket.
    pub(crate) fn kill(mut self) -> Result<(), Failure> {
        // Stopped first, so that it forks no more. If the server has already ended, there is nothing to kill.
        self.pause().ok();
        let children = descendants(self.pid);
        for process in children.iter().chain([&self.pid]) {
            kill_process(*process, Signal::KILL).ok();
        }

        if let Some(mut supervisor) = self.supervisor.stdin.take() {
            supervisor.write_all(b"\n")?;
        }
        self.supervisor.wait()?;
        wait_until("the server's children to exit", || Ok(children.iter().copied().all(has_exited)))
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        drop(self.supervisor.stdin.take());
        self.supervisor.wait().ok();
    }
}

fn has_exited(pid: Pid) -> bool {
    match fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())) {
        Ok(state) => state.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('Z')),
        Err(_) => test_kill_process(pid).is_err(),
    }
}

fn is_stopped(pid: Pid) -> bool {
    let threads =
        fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.all(|stat| stat.rsplit_once(") ").is_none_or(|(_, state)| state.starts_with(['T', 't', 'Z', 'X'])))
}

fn descendants(pid: Pid) -> Vec<Pid> {
    let at = format!("/proc/{0}/task/{0}/children", pid.as_raw_nonzero());
    let children = fs::read_to_string(at).unwrap_or_default();
    let ids = children.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?));
    ids.flat_map(|child| [vec![child], descendants(child)].concat()).collect()
}

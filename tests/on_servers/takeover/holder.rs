//! A child process that acquires locks and holds them until it is killed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use lockattr::{Guard, Locker};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::fixture::{Call, Fixture, Settings, journals_of};
use super::log::FileLogger;
use crate::children::{ChildProcess, wait_for_file, write_file};
use crate::fork::run_in_fork;

const PLAN_ENV: &str = "LOCKATTR_TEST_TAKEOVER";
const TAKEOVER_DIR_ENV: &str = "LOCKATTR_TAKEOVER_DIR";
const ENTRY_TEST: &str = "takeover::holder::a_restarted_process_gets_its_key_back";
/// Reports that it runs, and exits once the holder's directory is deleted.
const COMMAND_SCRIPT: &str = r#": > "$0/ready"; while [ -d "$0" ]; do sleep 0.05; done"#;

/// What a holder does once it has its locks.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Action {
    Hold,
    Release,
    ReleaseAndExit,
    /// Turns the first lock into a ticket.
    Detach,
    /// Forks a process that outlives the holder.
    Fork,
    /// Forks a process that drops its copies of the locker and the guards, and exits.
    DropInFork,
    /// Starts a command that outlives the holder.
    Spawn,
    /// The same, and gives it the takeover lock.
    SpawnWithLock,
    /// Connects lazily, and shares the takeover lock before that.
    ShareBeforeConnecting,
    /// Reports the statement that pins the first lock.
    Pin,
}

#[derive(Serialize, Deserialize)]
struct Plan {
    settings: Settings,
    calls: Vec<Call>,
    action: Action,
    /// Where the child writes its messages.
    directory: PathBuf,
}

/// Dropping it kills the process, and makes the processes that it has started exit.
pub(super) struct Holder {
    pub(super) process: ChildProcess,
    directory: TempDir,
}

impl Holder {
    /// Returns once the child has acquired each lock at its first attempt.
    pub(super) async fn start(settings: &Settings, calls: &[Call]) -> Self {
        Self::start_with(settings, calls, Action::Hold).await
    }

    pub(super) async fn start_with(settings: &Settings, calls: &[Call], action: Action) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let plan = Plan {
            settings: settings.clone(),
            calls: calls.to_vec(),
            action,
            directory: directory.path().to_owned(),
        };
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", ENTRY_TEST, "--nocapture"]).stdout(Stdio::null());
        command.env(PLAN_ENV, serde_json::to_string(&plan).unwrap()).env_remove(TAKEOVER_DIR_ENV);
        if let Some(variable) = &settings.variable {
            command.env(TAKEOVER_DIR_ENV, variable);
        }
        let holder = Self { process: ChildProcess(command.spawn().unwrap()), directory };
        assert_eq!(holder.read("acquired").await, "", "the child did not get its locks");
        holder.read("ready").await;
        holder
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.0.id()
    }

    /// Sends SIGKILL, and waits for the process to exit.
    pub(super) fn kill(&mut self) {
        self.process.0.kill().unwrap();
        self.process.0.wait().unwrap();
    }

    /// Waits for a file that the child writes.
    pub(super) async fn read(&self, name: &str) -> String {
        wait_for_file(self.directory.path(), name).await
    }

    /// The path of its only journal.
    pub(super) fn journal(&self, takeover_dir: &Path) -> PathBuf {
        let [journal]: [PathBuf; 1] = journals_of(takeover_dir, self.pid()).try_into().unwrap();
        journal
    }
}

#[tokio::test]
async fn a_restarted_process_gets_its_key_back() {
    // The children of all cases enter through this test.
    if let Ok(plan) = std::env::var(PLAN_ENV) {
        return run_child(&serde_json::from_str(&plan).unwrap()).await;
    }
    let fixture = Fixture::sqlite();
    for _ in 0..3 {
        let mut holder = Holder::start(&fixture.settings, &[Call::Exclusive]).await;
        assert!(fixture.settings.acquire_if_free(Call::Exclusive).await.is_none());
        holder.kill();
    }
}

async fn run_child(plan: &Plan) {
    let directory = plan.directory.as_path();
    tracing::subscriber::set_global_default(FileLogger::create(&directory.join("log"))).unwrap();

    if matches!(plan.action, Action::Pin) {
        let store = lockattr::store::PostgresStore::connect(&plan.settings.url).await.unwrap();
        let guards = acquire_all(&plan.settings.apply(Locker::new(store.clone())), plan).await;
        write_file(directory, "statement", &store.pin_statement(&guards[0].held()).unwrap());
        return wait_to_be_killed(directory).await;
    }

    let locker = if matches!(plan.action, Action::ShareBeforeConnecting) {
        let locker = plan.settings.apply(Locker::connect_lazy(&plan.settings.url).unwrap());
        assert!(locker.share_takeover_lock().unwrap().is_some());
        locker
    } else {
        plan.settings.connect().await
    };
    let mut guards = acquire_all(&locker, plan).await;

    match plan.action {
        Action::Hold | Action::ShareBeforeConnecting => {}
        Action::Release | Action::ReleaseAndExit => {
            while let Some(guard) = guards.pop() {
                guard.release().await.unwrap();
            }
            if matches!(plan.action, Action::ReleaseAndExit) {
                return write_file(directory, "ready", "");
            }
        }
        Action::Detach => {
            let _ticket = guards.remove(0).detach().await.unwrap();
        }
        Action::Fork => {
            run_in_fork(|| {
                fs::write(directory.join("ready"), "").unwrap();
                while directory.exists() {
                    std::thread::sleep(Duration::from_millis(20));
                }
                0
            });
        }
        Action::DropInFork => {
            let mut copies = Some((locker, guards));
            let code = run_in_fork(|| {
                drop(copies.take());
                0
            });
            assert_eq!(code, Some(0));
            return wait_to_be_killed(directory).await;
        }
        Action::Spawn => run_command(directory, Stdio::null()),
        Action::SpawnWithLock => {
            run_command(directory, locker.share_takeover_lock().unwrap().unwrap().into());
        }
        Action::Pin => unreachable!("it needs the store, and is handled above"),
    }

    wait_to_be_killed(directory).await;
}

async fn acquire_all(locker: &Locker, plan: &Plan) -> Vec<Guard> {
    let mut guards = Vec::new();
    for call in &plan.calls {
        let acquired = call.request(locker).acquire().await;
        let report =
            |error: &lockattr::LockError| write_file(&plan.directory, "acquired", &error.to_string());
        guards.push(acquired.inspect_err(report).unwrap());
    }
    write_file(&plan.directory, "acquired", "");
    guards
}

fn run_command(directory: &Path, stdin: Stdio) {
    Command::new("sh").args(["-c", COMMAND_SCRIPT]).arg(directory).stdin(stdin).status().unwrap();
}

/// Panics after a minute, so that a child whose parent has crashed exits.
async fn wait_to_be_killed(directory: &Path) {
    write_file(directory, "ready", "");
    wait_for_file(directory, "never-written").await;
}

//! Runs a round: starts the workers of one library, lets them begin at the same instant, and collects their sections.

use std::process::Stdio;
use std::time::Duration;

use lockattr_peers::Failure;
use lockattr_peers::job::{Job, Section, now};
use rustix::process::{Pid, kill_process};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::measure::Round;
use crate::monitor::Monitor;
use crate::workload::{Crew, Workload};

/// How long a worker may take to get ready, or to exit after its deadline.
const WORKER_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for all workers to read their jobs.
const PREPARATION: Duration = Duration::from_millis(50);

/// `worker` makes the command that starts a worker. Commands are counted if there is a monitor. Also returns the
/// library's version.
pub(crate) async fn run_round(
    workload: &Workload,
    worker: impl Fn() -> Result<Command, Failure>,
    monitor: Option<&Monitor>,
    etcd: Option<std::net::SocketAddr>,
) -> Result<(Round, String), Failure> {
    let mut workers = Workers::start(workload, worker)?;
    let version = workers.ready().await?;
    let writes = || etcd.map(crate::servers::etcd::raft_writes).transpose();
    let writes_before = writes()?;
    let from = after(now(), PREPARATION);
    let until = after(from, workload.lasts);
    workers.begin(workload, from, until).await?;
    let count = async {
        let (monitor, counted) = (monitor?, workload.counted?);
        sleep_until(after(from, counted)).await;
        let before = monitor.commands();
        sleep_until(until).await;
        Some(monitor.commands() - before)
    };
    let ((), commands) = tokio::join!(workers.disturb(workload, from), count);
    let sections = workers.end(workload, until).await?;
    let mut round = Round::new(*workload, (from, until), sections, commands);
    round.writes = writes()?.zip(writes_before).map(|(after, before)| after - before);
    let memory = std::fs::read_to_string(workers.directory.path().join("0.memory"));
    round.peak_kib = memory.ok().and_then(|text| text.parse().ok());
    Ok((round, version))
}

struct Workers {
    processes: Vec<Child>,
    /// Contains the history and the errors of each worker.
    directory: TempDir,
}

impl Workers {
    fn start(workload: &Workload, worker: impl Fn() -> Result<Command, Failure>) -> Result<Self, Failure> {
        let mut workers = Self { processes: Vec::new(), directory: tempfile::tempdir()? };
        for number in 0..crews(workload).count() {
            let errors = std::fs::File::create(workers.directory.path().join(format!("{number}.errors")))?;
            let mut command = worker()?;
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors).kill_on_drop(true);
            workers.processes.push(command.spawn()?);
        }
        Ok(workers)
    }

    /// Waits until all workers are ready, and returns the library's version.
    async fn ready(&mut self) -> Result<String, Failure> {
        let mut line = String::new();
        for number in 0..self.processes.len() {
            let output = self.processes[number].stdout.take().ok_or("it has no output")?;
            line.clear();
            let read = timeout(WORKER_TIMEOUT, BufReader::new(output).read_line(&mut line)).await;
            read.map_err(|_| self.failed(number, "it hangs"))??;
            if !line.starts_with("ready ") {
                return Err(self.failed(number, "it does not start"));
            }
        }
        Ok(line.trim_start_matches("ready ").trim().to_owned())
    }

    async fn begin(&mut self, workload: &Workload, from: u64, until: u64) -> Result<(), Failure> {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        for ((number, worker), crew) in self.processes.iter_mut().enumerate().zip(crews(workload)) {
            // With fixed event times, a library that polls would otherwise be lucky in every round, or in none.
            let late = Duration::from_micros(fastrand::u64(0..=micros(crew.spread)));
            let job = Job {
                key: format!("peers-{from}"),
                holders: workload.holders,
                process: number,
                own_keys: crew.own_keys,
                new_keys: crew.new_keys,
                two_keys: crew.two_keys,
                tasks: crew.tasks,
                times: crew.times,
                from: after(from, crew.from + late),
                until,
                section: micros(crew.section),
                random_sections: workload.has_random_sections(),
                away: crew.away.map(micros),
                stagger: micros(crew.stagger),
                wait: workload.wait,
                locks: crew.locks,
                history: self.directory.path().join(number.to_string()),
            };
            let mut input = worker.stdin.take().ok_or("it has no input")?;
            input.write_all(format!("{}\n", serde_json::to_string(&job)?).as_bytes()).await?;
        }
        Ok(())
    }

    /// Sends the workload's signals.
    async fn disturb(&self, workload: &Workload, from: u64) {
        for (at, number, signal) in workload.signals {
            sleep_until(after(from, *at)).await;
            let id = self.processes[*number].id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
            // The process may have exited early.
            id.map(|id| kill_process(id, *signal));
        }
    }

    /// Waits until all workers have ended, and returns their sections.
    async fn end(&mut self, workload: &Workload, until: u64) -> Result<Vec<Section>, Failure> {
        let mut all = Vec::new();
        for number in 0..self.processes.len() {
            let time_limit = Duration::from_nanos(until.saturating_sub(now())) + WORKER_TIMEOUT;
            let ended = timeout(time_limit, self.processes[number].wait()).await;
            let ended = ended.map_err(|_| self.failed(number, "it does not end"))??;
            if !ended.success() && !workload.signals.iter().any(|(_, of, _)| *of == number) {
                return Err(self.failed(number, "it fails"));
            }
            let sections = Section::read(&self.directory.path().join(number.to_string()))?;
            // Tasks are numbered within their process, so the process's number makes them unique.
            let first = (number as u64) << 32;
            all.extend(sections.into_iter().map(|section| Section { task: first + section.task, ..section }));
        }
        Ok(all)
    }

    /// The error `what`, with the last line that the worker wrote about it.
    fn failed(&self, number: usize, what: &str) -> Failure {
        let errors = std::fs::read_to_string(self.directory.path().join(format!("{number}.errors")));
        let errors = errors.unwrap_or_default();
        match errors.lines().rfind(|line| !line.trim().is_empty()) {
            Some(last_line) => format!("{what}: {}", last_line.trim()).into(),
            None => what.into(),
        }
    }
}

/// The [`Crew`] that each process belongs to.
fn crews(workload: &Workload) -> impl Iterator<Item = &Crew> {
    workload.crews.iter().flat_map(|crew| (0..crew.processes).map(move |_| crew))
}

fn after(instant: u64, time: Duration) -> u64 {
    instant + u64::try_from(time.as_nanos()).unwrap_or_default()
}

async fn sleep_until(instant: u64) {
    sleep(Duration::from_nanos(instant.saturating_sub(now()))).await;
}

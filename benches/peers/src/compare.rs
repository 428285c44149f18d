//! Runs a workload with each library in turn, round after round.

use std::net::SocketAddr;

use futures_util::future::join_all;
use lockattr_peers::Failure;
use tokio::process::Command;

use crate::libraries::Library;
use crate::measure::Round;
use crate::monitor::Monitor;
use crate::results::Row;
use crate::runner::run_round;
use crate::workload::Workload;

pub(crate) struct Comparison<'a> {
    pub(crate) libraries: &'a [Library],
    pub(crate) worker: &'a dyn Fn(&Library) -> Result<Command, Failure>,
    /// The Redis server, for workloads that count its commands.
    pub(crate) redis: Option<SocketAddr>,
    /// The etcd server, for workloads that count its writes.
    pub(crate) etcd: Option<SocketAddr>,
    pub(crate) url: &'a str,
}

/// A library's version and its rounds so far, or the error that ended them.
type Progress = Result<(String, Vec<Round>), Failure>;

impl Comparison<'_> {
    /// A library that fails is skipped in the remaining rounds.
    pub(crate) async fn run(&self, workload: &Workload) -> Result<Vec<Row>, Failure> {
        let libraries = self
            .libraries
            .iter()
            .filter(|library| library.waits || workload.is_alone())
            .filter(|library| workload.crews.iter().all(|crew| crew.tasks <= library.max_tasks));
        let mut all: Vec<(&Library, Progress)> =
            libraries.map(|library| (library, Ok(Default::default()))).collect();
        for round in 0..workload.rounds {
            if workload.together {
                join_all(
                    all.iter_mut()
                        .map(|(library, progress)| self.add_round(library, workload, None, progress)),
                )
                .await;
            } else {
                // A result depends on what ran before it.
                let mut turns: Vec<_> = all.iter_mut().collect();
                if round % 2 == 1 {
                    turns.reverse();
                }
                for (library, progress) in turns {
                    self.add_round(library, workload, None, progress).await;
                }
            }
        }
        if let Some(redis) = workload.counted.and(self.redis) {
            let monitor = Monitor::start(redis).await?;
            for (library, progress) in &mut all {
                self.add_round(library, workload, Some(&monitor), progress).await;
            }
        }
        let row = |(library, progress): (&Library, Progress)| match progress {
            Ok((version, rounds)) => Row::new(library.name, version, workload.measures, &rounds),
            Err(error) => {
                Row { library: library.name.into(), skip_reason: Some(error.to_string()), ..Row::default() }
            }
        };
        Ok(all.into_iter().map(row).collect())
    }

    async fn add_round(
        &self,
        library: &Library,
        workload: &Workload,
        monitor: Option<&Monitor>,
        progress: &mut Progress,
    ) {
        let Ok((version, rounds)) = progress else { return };
        let worker = || {
            let mut command = (self.worker)(library)?;
            command.arg(self.url).arg(workload.expiry.as_millis().to_string());
            Ok(command)
        };
        match run_round(workload, worker, monitor, self.etcd).await {
            Ok((round, reported_version)) => {
                rounds.push(round);
                *version = reported_version;
            }
            Err(error) => *progress = Err(error),
        }
    }
}

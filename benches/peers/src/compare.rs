//! Runs a workload with each library in turn, round after round.

use std::net::SocketAddr;

use futures_util::future::join_all;
use lockattr_peers::Failure;
use tokio::process::Command;

use crate::libraries::Library;
use crate::measure::Round;
use crate::monitor::Monitor;
use crate::play::play;
use crate::results::Row;
use crate::workload::Workload;

pub(crate) struct Comparison<'a> {
    pub(crate) libraries: &'a [Library],
    pub(crate) worker: &'a dyn Fn(&Library) -> Result<Command, Failure>,
    /// The Redis server, for workloads that count its commands.
    pub(crate) redis: Option<SocketAddr>,
    pub(crate) url: &'a str,
}

/// A library's version and its rounds so far, or the error that ended them.
type Played = Result<(String, Vec<Round>), Failure>;

impl Comparison<'_> {
    /// A library that fails is skipped in the remaining rounds.
    pub(crate) async fn run(&self, workload: &Workload) -> Result<Vec<Row>, Failure> {
        let libraries = self.libraries.iter().filter(|library| library.waits || workload.is_alone());
        let mut all: Vec<(&Library, Played)> =
            libraries.map(|library| (library, Ok(Default::default()))).collect();
        if workload.together {
            join_all(all.iter_mut().map(|(library, played)| self.go_on(library, workload, None, played)))
                .await;
        } else {
            for _ in 0..workload.rounds {
                for (library, played) in &mut all {
                    self.go_on(library, workload, None, played).await;
                }
            }
        }
        if let Some(redis) = workload.counted.and(self.redis) {
            let monitor = Monitor::start(redis).await?;
            for (library, played) in &mut all {
                self.go_on(library, workload, Some(&monitor), played).await;
            }
        }
        let row = |(library, played): (&Library, Played)| match played {
            Ok((version, rounds)) => Row::new(library.name, version, workload.measures, &rounds),
            Err(error) => {
                Row { library: library.name.into(), left_out: Some(error.to_string()), ..Row::default() }
            }
        };
        Ok(all.into_iter().map(row).collect())
    }

    async fn go_on(
        &self,
        library: &Library,
        workload: &Workload,
        monitor: Option<&Monitor>,
        played: &mut Played,
    ) {
        let Ok((version, rounds)) = played else { return };
        let worker = || {
            let mut command = (self.worker)(library)?;
            command.arg(library.name).arg(self.url).arg(workload.expiry.as_millis().to_string());
            Ok(command)
        };
        match play(workload, worker, monitor).await {
            Ok((round, told)) => {
                rounds.push(round);
                *version = told;
            }
            Err(error) => *played = Err(error),
        }
    }
}

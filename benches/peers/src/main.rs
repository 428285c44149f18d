//! Compares lockattr with other locks, on servers that it starts; see `--help`.

mod chart;
mod compare;
mod databases;
mod figure;
mod foreign;
mod libraries;
mod measure;
mod monitor;
mod network;
mod report;
mod results;
mod runner;
mod workload;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::{Parser, Subcommand};
use lockattr_peers::Failure;
use lockattr_servers as servers;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::compare::Comparison;
use crate::foreign::Foreign;
use crate::results::{Measured, Results, Setting};
use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::workload::Workload;

/// Runs lockattr and other lock libraries on one Redis server, prints the figures, and writes them as Markdown and SVG.
///
/// The figures of a workload replace its earlier ones; those of other workloads stay. Needs `redis-server`, and
/// `python3` and `node` for the libraries in Python and JavaScript.
#[derive(Debug, Parser)]
struct Options {
    /// Libraries, separated by commas; all by default
    #[arg(long, global = true, value_delimiter = ',')]
    libraries: Vec<String>,
    /// Workloads, separated by commas; by default all except `held-*`
    #[arg(long, global = true, value_delimiter = ',')]
    workloads: Vec<String>,
    /// Length of a round after its warm-up, for workloads that have no fixed length
    #[arg(long, global = true, value_parser = seconds)]
    seconds: Option<Duration>,
    /// Number of rounds
    #[arg(long, global = true)]
    rounds: Option<NonZeroUsize>,
    /// Directory of the results; by default `peers` or `databases` in `docs/reference/measurements`
    #[arg(long, global = true)]
    results: Option<PathBuf>,
    #[command(subcommand)]
    action: Option<Action>,
}

impl Options {
    fn directory(&self, default: &str) -> PathBuf {
        let measurements =
            Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/measurements"));
        self.results.clone().unwrap_or_else(|| measurements.join(default))
    }

    /// Applies `--seconds` and `--rounds`.
    fn resize(&self, mut workload: Workload) -> Workload {
        if !workload.is_scenario() {
            workload.lasts = self.seconds.map_or(workload.lasts, |seconds| workload.warm_up + seconds);
        }
        if workload.rounds > 0 {
            workload.rounds = self.rounds.map_or(workload.rounds, NonZeroUsize::get);
        }
        workload
    }
}

fn seconds(text: &str) -> Result<Duration, Failure> {
    let duration = Duration::try_from_secs_f64(text.parse()?)?;
    if duration.is_zero() { Err("must be greater than zero".into()) } else { Ok(duration) }
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Compares lockattr with the databases' native locks
    Databases(databases::Options),
    /// Writes the report again from the existing results
    Report,
    /// Lists libraries and workloads
    List,
    #[command(hide = true)]
    Worker { library: String, url: String, expiry: u64 },
}

fn main() -> Result<(), Failure> {
    let options = Options::parse();
    match &options.action {
        Some(Action::Worker { library, url, expiry }) => {
            let version = libraries::version(library);
            if let Err(error) = lockattr_peers::work(library, version, url, Duration::from_millis(*expiry)) {
                // A worker's last line is reported as the reason for skipping its library.
                eprintln!("{error}");
                std::process::exit(1);
            }
            Ok(())
        }
        Some(Action::Databases(own)) => databases::run(&options, own),
        Some(Action::Report) => {
            let directory = options.directory("peers");
            report::write(&Results::read(&directory)?, &directory)
        }
        Some(Action::List) => {
            for library in libraries::ALL {
                println!("{:?}: {}", library.language, library.name);
            }
            for workload in workload::ALL {
                println!("{}: {}", workload.name, workload.title);
            }
            databases::list();
            Ok(())
        }
        None => measure(&options),
    }
}

fn measure(options: &Options) -> Result<(), Failure> {
    let libraries = chosen(libraries::ALL, |library| library.name, &options.libraries)?;
    let workloads = chosen(workload::ALL, |workload| workload.name, &options.workloads)?;
    let languages: Vec<_> = libraries.iter().map(|library| library.language).collect();
    let foreign = Foreign::install(&libraries::target_directory()?.join("peers"), &languages);
    let (server, proxies) = start_apart(|| {
        let server = Server::start(Redis::settled())?;
        let mut proxies = BTreeMap::new();
        for delay in [network::NEAR, network::FAR] {
            proxies.insert(delay, network::start(server.endpoint.address(), delay)?);
        }
        Ok((server, proxies))
    })?;
    let setting = setting(&format!("Redis {}", redis_version(&server)?))?;
    let directory = options.directory("peers");
    let mut results = Results::read(&directory)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for workload in workloads {
        let comparison = Comparison {
            libraries: &libraries,
            etcd: None,
            worker: &|library| library.worker(&foreign),
            redis: Some(server.endpoint.address()),
            url: &proxies.get(&workload.delay).map_or_else(|| server.url(), |proxy| server.url_at(*proxy)),
        };
        let rows = runtime.block_on(comparison.run(&options.resize(workload)))?;
        let measured = Measured { setting: setting.clone(), rows };
        println!("{}", report::table(&workload, &measured));
        results.workloads.insert(workload.name.to_owned(), measured);
        results.write(&directory)?;
    }
    report::write(&results, &directory)
}

/// The items with these names, or all items if there are no names.
fn chosen<T: Copy>(
    all: impl IntoIterator<Item = T> + Clone,
    name: impl Fn(&T) -> &'static str,
    names: &[String],
) -> Result<Vec<T>, Failure> {
    if let Some(unknown) =
        names.iter().find(|wanted| !all.clone().into_iter().any(|one| name(&one) == **wanted))
    {
        return Err(format!("`{unknown}` is unknown; `list` shows all names").into());
    }
    Ok(all
        .into_iter()
        .filter(|one| names.is_empty() || names.iter().any(|wanted| name(one) == *wanted))
        .collect())
}

/// Starts the server on the last processor, and leaves the others to this process and its workers. If they shared a
/// processor, the figures would measure the scheduler.
fn start_apart<T>(start: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    let all = sched_getaffinity(None)?;
    let Some(last) = (0..CpuSet::MAX_CPU).rfind(|processor| all.is_set(*processor)) else {
        return Err("no processor is available".into());
    };
    let (mut own, mut others) = (CpuSet::new(), all);
    own.set(last);
    others.unset(last);
    if all.count() > 1 {
        sched_setaffinity(None, &own)?;
    }
    let server = start();
    sched_setaffinity(None, if all.count() > 1 { &others } else { &all })?;
    server
}

fn redis_version(server: &Server) -> Result<String, Failure> {
    let info = Redis::send(server.endpoint.address(), &["INFO", "server"])?;
    Ok(info.lines().find_map(|line| line.strip_prefix("redis_version:")).unwrap_or("?").to_owned())
}

/// The date, the machine and the versions of a measurement.
fn setting(server: &str) -> Result<Setting, Failure> {
    let output_of = |program: &str, arguments: &[&str]| -> Result<String, Failure> {
        Ok(String::from_utf8(Command::new(program).args(arguments).output()?.stdout)?.trim().to_owned())
    };
    let kernel = output_of("uname", &["-r"])?;
    let kernel: Vec<&str> = kernel.split(['.', '-']).take(2).collect();
    let processors = output_of("nproc", &["--all"])?;
    let millis = |delay| network::added_delay(delay).map(|added| format!("{:.1}", added.as_secs_f64() * 1e3));
    Ok(Setting {
        date: output_of("date", &["+%F"])?,
        machine: format!("{processors} cores with {} {}", output_of("uname", &["-s"])?, kernel.join(".")),
        server: server.to_owned(),
        near_delay: millis(network::NEAR)?,
        far_delay: millis(network::FAR)?,
    })
}

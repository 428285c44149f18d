//! Parses the command line, and runs the rows that it selects.

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use crate::Failure;
use crate::checker::{Report, cases};
use crate::history::now;
use crate::nemesis::Nemesis;
use crate::rows::{self, Row};
use crate::run::run;
use crate::{stall, table};

const USAGE: &str = "--all yes  --store NAME,…  --nemesis NAME  --shared yes|no  --batched yes|no  --job-rows yes|no  --seconds N  --seed N  --jobs N  --keep yes  --write FILE  (each may be left out)";
/// How many seeds are tried before a row that must violate a rule fails for not doing so.
const MAX_SEEDS: u64 = 8;
/// The shortest stall that can explain a timing failure: a quarter of the shortest lease.
const STALL_THRESHOLD: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct Options {
    /// Whether to run the full matrix if no other option selects rows.
    all: bool,
    /// Names, separated by commas.
    store: Option<String>,
    nemesis: Option<Nemesis>,
    /// Whether to run rows with shared keys, or those without. `None` runs both.
    shared: Option<bool>,
    /// The same for rows whose load fills batches.
    batched: Option<bool>,
    /// The same for rows whose clients run jobs.
    job_rows: Option<bool>,
    seconds: Option<u64>,
    seed: u64,
    /// The number of rows that run at the same time. Clients mostly sleep.
    jobs: usize,
    /// Whether to keep the histories of runs that pass, too.
    keep_histories: bool,
    /// A file to write the tables to, besides stdout.
    output_file: Option<PathBuf>,
}

impl Options {
    pub(crate) fn parse(arguments: &[String]) -> Result<Self, Failure> {
        let mut options = Self { seed: now() % 1_000_000, ..Self::default() };
        for pair in arguments.chunks(2) {
            let [name, value] = pair else {
                return Err(format!("{} needs a value; {USAGE}", pair[0]).into());
            };
            match name.as_str() {
                "--all" => options.all = value == "yes",
                "--store" => options.store = Some(value.clone()),
                "--nemesis" => {
                    options.nemesis = Some(
                        Nemesis::from_name(value).ok_or_else(|| format!("no nemesis is called {value}"))?,
                    );
                }
                "--shared" => options.shared = Some(value == "yes"),
                "--batched" => options.batched = Some(value == "yes"),
                "--job-rows" => options.job_rows = Some(value == "yes"),
                "--seconds" => options.seconds = Some(value.parse()?),
                "--seed" => options.seed = value.parse()?,
                "--keep" => options.keep_histories = value == "yes",
                "--jobs" => options.jobs = value.parse()?,
                "--write" => options.output_file = Some(value.into()),
                _ => return Err(format!("{name} is unknown; {USAGE}").into()),
            }
        }

        if options.jobs == 0 {
            // In the full matrix, the servers that are slowest to start would otherwise start together.
            options.jobs = match options.seconds {
                Some(_) => 1,
                None if options.is_sample() => 3,
                None => 2,
            };
        }
        Ok(options)
    }

    /// Whether to run only the sample of the matrix, because no option selects other rows.
    fn is_sample(&self) -> bool {
        let selects = self.store.is_some()
            || self.nemesis.is_some()
            || self.batched.is_some()
            || self.job_rows.is_some();
        !self.all && self.seconds.is_none() && self.output_file.is_none() && !selects
    }

    fn selects(&self, row: &Row) -> bool {
        self.store.as_ref().is_none_or(|names| names.split(',').any(|name| name == row.store_name()))
            && self.nemesis.is_none_or(|nemesis| nemesis == row.nemesis)
            && self.shared.is_none_or(|shared| shared == row.is_shared)
            && self.batched.is_none_or(|batched| batched == row.is_batched)
            && self.job_rows.is_none_or(|job_rows| job_rows == row.runs_jobs)
    }

    /// Runs the selected rows, prints the tables, and returns whether every row passed.
    pub(crate) fn run(&self) -> Result<bool, Failure> {
        cases::check()?;
        let mut rows = if self.is_sample() { rows::sample()? } else { rows::all() };
        rows.retain(|row| self.selects(row));
        if rows.is_empty() {
            return Err("no row matches the options".into());
        }

        // Interleave the stores, because rows of the same store compete for the same resources.
        let rank = |index: &usize| rows[..*index].iter().filter(|row| row.kind == rows[*index].kind).count();
        let mut order: Vec<usize> = (0..rows.len()).collect();
        order.sort_by_key(rank);
        let (alone, order): (Vec<usize>, Vec<usize>) =
            order.into_iter().partition(|index| rows[*index].runs_alone());

        let next = AtomicUsize::new(0);
        let done = Mutex::new(Vec::new());
        thread::scope(|scope| {
            for _ in 0..self.jobs {
                // The clients of a row die with the thread that started them, so each row stays on one thread.
                scope.spawn(|| {
                    while let Some(&index) = order.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let row = rows[index];
                        let result = self.run_row(row);
                        if let Ok(mut done) = done.lock() {
                            done.push((index, result));
                        }
                    }
                });
            }
        });
        let mut done = done.into_inner().map_err(|_| "a row's thread panicked")?;
        done.extend(alone.into_iter().map(|index| (index, self.run_row(rows[index]))));
        done.sort_by_key(|(index, ..)| *index);

        let (mut reports, mut passed) = (Vec::new(), true);
        for (_, (mut report, mut seconds)) in done {
            if !report.failures().is_empty()
                && report.may_be_caused_by_stall()
                && report.stall >= STALL_THRESHOLD
            {
                eprintln!("{}: rerun after a stall of {:?}", report.row, report.stall);
                let rerun = self.run_row(report.row);
                reports.push((Report { was_rerun: true, ..report }, seconds));
                (report, seconds) = rerun;
            }
            passed &= report.failures().is_empty() && report.missing_evidence().is_empty();
            reports.push((report, seconds));
        }

        table::print(&reports);
        if let Some(file) = &self.output_file {
            table::write(&reports, file)?;
        }
        for (report, _) in &reports {
            for text in report.failures() {
                eprintln!("\n{}: {text}", report.row);
            }
        }
        Ok(passed)
    }

    /// Runs one row, with further seeds until it has produced the required evidence. Returns the merged report and the
    /// total seconds.
    fn run_row(&self, row: Row) -> (Report, u64) {
        let (first, seconds) = (self.seed, self.seconds.unwrap_or(row.seconds));
        let run = |seed: u64| {
            let (report, stall) = stall::longest_during(|| run(row, seed, seconds, self.keep_histories));
            let mut report =
                report.unwrap_or_else(|error| Report { error: Some(error.to_string()), ..Report::new(row) });
            report.stall = stall;
            report
        };

        let mut report = run(first);
        let mut total_seconds = seconds;
        for seed in 1..MAX_SEEDS {
            if report.missing_evidence().is_empty() || !report.failures().is_empty() {
                break;
            }
            report.merge(run(first + seed));
            total_seconds += seconds;
        }

        let outcome = if report.failures().is_empty() && report.missing_evidence().is_empty() {
            "ok"
        } else {
            "FAILED"
        };
        let combined =
            if row.is_shared { format!(", {} combined", report.combined_grants) } else { String::new() };
        eprintln!("{row}, seed {first}: {outcome}, {} grants{combined}", report.grants);
        (report, total_seconds)
    }
}

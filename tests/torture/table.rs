//! The measurements of each run, as a table and as a data file.
#![allow(clippy::print_stdout, reason = "it is what this program is for")]

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::Failure;
use crate::checker::Report;
use crate::rows::Rule;
use crate::summary;

const COLUMNS: [&str; 14] = [
    "store", "fault", "seconds", "grants", "overlaps", "stale writes", "stale writes applied",
    "lost updates", "lost locks", "longest orphan", "takeover p50/p99/max", "longest stop after a pause",
    "result", "what happens",
];

/// Writes the summary to `file`, with the version, the date and the number of cores, and `runs.tsv` beside it.
pub(crate) fn write(rows: &[(Report, u64)], file: &Path) -> Result<(), Failure> {
    let output_of = |program: &str, argument: &str| -> Result<String, Failure> {
        Ok(String::from_utf8(Command::new(program).arg(argument).output()?.stdout)?.trim().to_owned())
    };
    let version = env!("CARGO_PKG_VERSION");
    let day = output_of("date", "+%F")?;
    let cores = output_of("nproc", "--all")?;
    let origin = format!("Measured with lockattr {version} on {day}, on a machine of {cores} cores.");

    let runs = rows.iter().map(|(report, seconds)| run_cells(report, *seconds).join("\t") + "\n");
    let data = COLUMNS.join("\t") + "\n" + &runs.collect::<String>();
    for (path, text) in [(file, &summary::page(&data, &origin)), (&file.with_file_name("runs.tsv"), &data)] {
        fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(())
}

/// Prints a Markdown table of what was run.
pub(crate) fn print(rows: &[(Report, u64)]) {
    println!("| {} |\n|{}", COLUMNS.join(" | "), "---|".repeat(COLUMNS.len()));
    for (report, seconds) in rows {
        println!("| {} |", run_cells(report, *seconds).join(" | "));
    }
}

fn run_cells(report: &Report, seconds: u64) -> Vec<String> {
    let effects = &report.write_stats;
    vec![
        report.row.store_name(),
        report.row.fault_name(),
        seconds.to_string(),
        report.grants.to_string(),
        report.count(Rule::Overlap).to_string(),
        effects.stale_attempted.to_string(),
        effects.stale_applied.to_string(),
        effects.lost_updates.to_string(),
        report.losses.to_string(),
        format_millis(report.longest_orphan),
        format_percentiles(&report.takeovers),
        report.abort_delays.iter().max().map_or("–".to_owned(), |time| format_millis(*time)),
        result_cell(report),
        report.row.nemesis.description().to_owned(),
    ]
}

/// The text of the `result` column.
fn result_cell(report: &Report) -> String {
    if report.was_rerun {
        return format!(
            "**FAILED** during a stall of {}; rerun below with the same seed",
            format_millis(report.stall)
        );
    }
    if !report.failures().is_empty() {
        return "**FAILED**".to_owned();
    }
    if !report.missing_evidence().is_empty() {
        return format!("**NOT SHOWN**: {}", report.missing_evidence().join(", "));
    }
    if report.row.required_violations().is_empty() {
        return "passed".to_owned();
    }
    format!(
        "expected violations: {}",
        report
            .row
            .required_violations()
            .iter()
            .map(|rule| format!("`{rule:?}`"))
            .collect::<Vec<_>>()
            .join(", ")
    )
}

fn format_percentiles(times: &[Duration]) -> String {
    let mut times = times.to_vec();
    times.sort();
    let at = |percent: usize| times.get((times.len() * percent / 100).min(times.len().saturating_sub(1)));
    match (at(50), at(99), times.last()) {
        (Some(p50), Some(p99), Some(longest)) => {
            format!("{} / {} / {}", format_millis(*p50), format_millis(*p99), format_millis(*longest))
        }
        _ => "–".to_owned(),
    }
}

fn format_millis(time: Duration) -> String {
    if time < Duration::from_millis(10) {
        format!("{:.1} ms", time.as_secs_f64() * 1e3)
    } else {
        format!("{} ms", time.as_millis())
    }
}

//! The results as Markdown: a table of stores by faults, and one with all measurements.
#![allow(clippy::print_stdout, reason = "it is what this program is for")]

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::Failure;
use crate::checker::Report;
use crate::nemesis::Nemesis;
use crate::rows::{Row, Rule};

const HEAD: [&str; 13] = [
    "store", "fault", "seconds", "grants", "overlaps", "stale attempted", "stale applied", "lost updates",
    "lost locks", "longest orphan", "takeover p50/p99/max", "CONT to stopped, max", "result",
];

const ABOUT: &str = "# Fault tests

Written by `cargo test --all-features --test torture -- --write docs/measurements/torture.md`.

";

const BY_DISTURBANCE: &str = "## By fault

The number of locks acquired. In bold: how often two callers held one lock at once (\"twice\"), and how many updates were lost
in the register that checks no fencing tokens (\"lost\").

";

/// Writes the tables to `file`, with the date and the number of cores.
pub(crate) fn write(rows: &[(Report, u64)], file: &Path) -> Result<(), Failure> {
    let output_of = |program: &str, argument: &str| -> Result<String, Failure> {
        Ok(String::from_utf8(Command::new(program).arg(argument).output()?.stdout)?.trim().to_owned())
    };
    let (day, cores) = (output_of("date", "+%F")?, output_of("nproc", "--all")?);
    let text = format!(
        "{ABOUT}Measured on {day}, on a machine of {cores} cores.\n\n{BY_DISTURBANCE}{}\n## By run\n\n{}",
        by_disturbance(rows),
        by_run(rows)
    );
    fs::write(file, text).map_err(|error| format!("{}: {error}", file.display()).into())
}

/// Prints the tables of what was run.
pub(crate) fn print(rows: &[(Report, u64)]) {
    println!("{}\n{}", by_disturbance(rows), by_run(rows));
}

/// A table with a row per fault and a column per store.
fn by_disturbance(rows: &[(Report, u64)]) -> String {
    let mut stores: Vec<String> = Vec::new();
    for (report, _) in rows.iter().filter(|(report, _)| !report.row.is_broken()) {
        if !stores.contains(&report.row.store()) {
            stores.push(report.row.store());
        }
    }
    if stores.is_empty() {
        return String::new();
    }
    let mut text = head(&[vec![String::new(), "what happens".to_owned()], stores.clone()].concat());
    let loads =
        [(false, false, ""), (true, false, "; keys are shared"), (false, true, "; requests are batched")];
    let kinds = loads.map(|load| Nemesis::ALL.map(|(nemesis, name)| (nemesis, name, load)));
    for (nemesis, name, (shares, batches, note)) in kinds.into_iter().flatten() {
        let cell = |store: &String| {
            let matches = |row: Row| {
                (row.nemesis, row.shares, row.batches) == (nemesis, shares, batches) && row.store() == *store
            };
            let runs = rows.iter().map(|(report, _)| report).filter(|report| matches(report.row));
            runs.map(short).reduce(|first, rerun| format!("{first} in a stall; rerun: {rerun}"))
        };
        if stores.iter().any(|store| cell(store).is_some()) {
            let description = format!("{}{note}", nemesis.says());
            let mut cells = vec![format!("`{name}`"), description];
            cells.extend(stores.iter().map(|store| cell(store).unwrap_or_default()));
            text += &line(&cells);
        }
    }
    text
}

/// A table with a row per run, with all measurements.
fn by_run(rows: &[(Report, u64)]) -> String {
    let lines = rows.iter().map(|(report, seconds)| line(&cells(report, *seconds)));
    head(&HEAD.map(str::to_owned)) + &lines.collect::<String>()
}

fn head(cells: &[String]) -> String {
    format!("{}|{}\n", line(cells), "---|".repeat(cells.len()))
}

fn line(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

/// The number of grants, and of violations.
fn short(report: &Report) -> String {
    let broken =
        |count: usize, what: &str| if count > 0 { format!(", **{count} {what}**") } else { String::new() };
    format!(
        "{}{}{}{}",
        report.grants,
        broken(report.count(Rule::Overlap), "twice"),
        broken(report.count(Rule::LostUpdate), "lost"),
        if report.failed().is_empty() && report.missing().is_empty() { "" } else { ", **FAILED**" },
    )
}

fn cells(report: &Report, seconds: u64) -> Vec<String> {
    let effects = &report.effects;
    vec![
        report.row.store(),
        report.row.disturbance(),
        seconds.to_string(),
        report.grants.to_string(),
        report.count(Rule::Overlap).to_string(),
        effects.stale_attempted.to_string(),
        effects.stale_applied.to_string(),
        effects.lost_updates.to_string(),
        report.losses.to_string(),
        millis(report.longest_orphan),
        takeovers(&report.takeovers),
        report.stopped_after.iter().max().map_or("–".to_owned(), |time| millis(*time)),
        result(report),
    ]
}

/// The text of the `result` column.
fn result(report: &Report) -> String {
    if report.was_rerun {
        return format!(
            "**FAILED** during a stall of {}; rerun below with the same seed",
            millis(report.stall)
        );
    }
    if !report.failed().is_empty() {
        return "**FAILED**".to_owned();
    }
    if !report.missing().is_empty() {
        return format!("**NOT SHOWN**: {}", report.missing().join(", "));
    }
    if report.row.must().is_empty() {
        return "holds".to_owned();
    }
    format!(
        "breaks as it must: {}",
        report.row.must().iter().map(|rule| format!("`{rule:?}`")).collect::<Vec<_>>().join(", ")
    )
}

fn takeovers(times: &[Duration]) -> String {
    let mut times = times.to_vec();
    times.sort();
    let at = |percent: usize| times.get((times.len() * percent / 100).min(times.len().saturating_sub(1)));
    match (at(50), at(99), times.last()) {
        (Some(p50), Some(p99), Some(longest)) => {
            format!("{} / {} / {}", millis(*p50), millis(*p99), millis(*longest))
        }
        _ => "–".to_owned(),
    }
}

fn millis(time: Duration) -> String {
    if time < Duration::from_millis(10) {
        format!("{:.1} ms", time.as_secs_f64() * 1e3)
    } else {
        format!("{} ms", time.as_millis())
    }
}

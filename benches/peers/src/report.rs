//! Writes the results as Markdown, with a table for each workload.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use lockattr_peers::Failure;

use crate::chart::{self, Bar, Panel};
use crate::libraries;
use crate::measure::{Measure, Unit};
use crate::results::{Measured, Results, Row};
use crate::workload::{self, Workload};

const HEAD: &str = "# Comparison with other lock libraries

`cargo run --release --manifest-path benches/peers/Cargo.toml --features redisson` measures everything again and writes this file.

Every library does the same work on one Redis server, with the same expiry. It runs in separate processes, and is used
as its documentation recommends. The libraries alternate, and the figures are medians of the rounds.
If the machine has more than one core, the server gets a dedicated one. Ratios are to the first line. Workloads run on
loopback unless their title names a round trip. The best lock library of each column is in bold.

";

const CHARTED: [&str; 8] =
    ["keys-2ms", "both-2ms", "cycle", "keys", "processes", "both", "hand-over", "idle"];

pub(crate) fn write(results: &Results, directory: &Path) -> Result<(), Failure> {
    fs::create_dir_all(directory)?;
    fs::write(directory.join("README.md"), text(results))?;
    let charted = workload::ALL.iter().filter(|workload| CHARTED.contains(&workload.name));
    let panels: Vec<_> =
        charted.filter_map(|workload| Some(panel(workload, results.workloads.get(workload.name)?))).collect();
    chart::write(&panels, directory)
}

/// The first measure of a workload, best library first.
fn panel(workload: &Workload, measured: &Measured) -> Panel {
    let measure = workload.measures[0];
    let mut bars: Vec<_> =
        measured.rows.iter().filter_map(|row| Bar::of(row.library.clone(), row, measure)).collect();
    bars.sort_by(|one, other| one.figure.total_cmp(&other.figure));
    if measure.more_is_better() {
        bars.reverse();
    }
    Panel { title: workload.title.to_owned(), measure, bars }
}

/// When and where the results were measured, and the chart.
pub(crate) fn overview(results: &Results) -> String {
    let mut text = String::new();
    let mut settings: Vec<&str> = results.workloads.values().map(|measured| &*measured.setting).collect();
    settings.sort_unstable();
    settings.dedup();
    for setting in settings {
        writeln!(text, "- Measured {setting}.").ok();
    }
    text + "\n![Overview][overview]\n\n[overview]: overview.svg\n"
}

/// The text with the tables of all results.
fn text(results: &Results) -> String {
    let mut text = HEAD.to_owned() + &overview(results);
    for workload in &workload::ALL {
        if let Some(measured) = results.workloads.get(workload.name) {
            text += &table(workload, measured);
        }
    }
    text + &overlaps(results)
}

/// The table of one workload.
pub(crate) fn table(workload: &Workload, measured: &Measured) -> String {
    let mut text = format!("\n## {}\n\n{}\n\n| |", workload.title, workload.text);
    let is_timed = !workload.together;
    for (number, measure) in workload.measures.iter().enumerate() {
        write!(text, " {} |", measure.title()).ok();
        if number == 0 && is_timed {
            text += " ratio |";
        }
    }
    text += "\n|---|";
    text += &"--:|".repeat(workload.measures.len() + usize::from(is_timed));
    let first = measured.rows.iter().find_map(|row| row.figures.get(&workload.measures[0]));
    let best: Vec<Option<String>> =
        workload.measures.iter().map(|measure| best(*measure, &measured.rows)).collect();
    for row in &measured.rows {
        write!(text, "\n| {} |", format!("{} {}", row.library, row.version).trim_end()).ok();
        if let Some(reason) = &row.skip_reason {
            write!(text, " skipped: {reason} |").ok();
            continue;
        }
        for (number, measure) in workload.measures.iter().enumerate() {
            let figure = row.figures.get(measure);
            let shown = figure.map_or("–".to_owned(), |figure| shown(*measure, *figure));
            let is_best = best[number].as_ref() == Some(&shown) && waits(row);
            write!(text, " {} |", if is_best { format!("**{shown}**") } else { shown }).ok();
            if number == 0 && is_timed {
                let ratio = figure.zip(first).map(|(figure, first)| quotient(figure / first));
                write!(text, " {} |", ratio.as_deref().unwrap_or("–")).ok();
            }
        }
    }
    text + "\n"
}

/// Whether the row is a lock library, rather than the baseline that uses the driver directly.
fn waits(row: &Row) -> bool {
    libraries::ALL.iter().any(|library| library.name == row.library && library.waits)
}

/// The best figure of all lock libraries, as text.
fn best(measure: Measure, rows: &[Row]) -> Option<String> {
    let figures = rows.iter().filter(|row| waits(row)).filter_map(|row| row.figures.get(&measure).copied());
    let best = if measure.more_is_better() { figures.reduce(f64::max) } else { figures.reduce(f64::min) };
    best.map(|figure| shown(measure, figure))
}

pub(crate) fn quotient(ratio: f64) -> String {
    if ratio < 10.0 { format!("{ratio:.2}") } else { grouped(&format!("{ratio:.0}")) }
}

/// Counts how often two tasks were inside at once in rounds where nobody held the lock beyond its expiry.
fn overlaps(results: &Results) -> String {
    let mut text =
        "\n## Two holders at once\n\nCounted in all rounds above in which nobody held the lock for longer \
        than its expiry.\n\n| | sections | entered while another task had the lock |\n|---|--:|--:|\n"
            .to_owned();
    let contended = workload::ALL.iter().filter(|workload| !workload.outlives() && !workload.is_alone());
    let rows: Vec<&Row> = contended
        .filter_map(|workload| results.workloads.get(workload.name))
        .flat_map(|one| &one.rows)
        .collect();
    let mut names: Vec<&str> = Vec::new();
    for row in &rows {
        if !names.contains(&&*row.library) {
            names.push(&row.library);
        }
    }
    for name in names {
        let of = || rows.iter().filter(|row| row.library == name);
        let sections = of().map(|row| row.sections).sum::<usize>();
        let overlaps = of().map(|row| row.overlaps).sum::<usize>();
        writeln!(
            text,
            "| {name} | {} | {} |",
            grouped(&sections.to_string()),
            grouped(&overlaps.to_string())
        )
        .ok();
    }
    text
}

/// Formats a figure for readers.
pub(crate) fn shown(measure: Measure, figure: f64) -> String {
    match measure.unit() {
        Unit::Seconds if figure.abs() < 0.000_01 => format!("{:.2} µs", figure * 1e6),
        Unit::Seconds if figure.abs() < 0.01 => format!("{} µs", grouped(&format!("{:.0}", figure * 1e6))),
        Unit::Seconds => format!("{} ms", grouped(&format!("{:.0}", figure * 1e3))),
        Unit::Count if figure < 100.0 && figure.fract() != 0.0 => format!("{figure:.2}"),
        Unit::Count => grouped(&format!("{figure:.0}")),
    }
}

/// Puts a comma before each group of three digits, except at the start.
fn grouped(digits: &str) -> String {
    let mut text = String::new();
    for (number, digit) in digits.chars().enumerate() {
        if number > 0 && (digits.len() - number).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

//! Writes the results as Markdown, with a table for each workload.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use lockattr_peers::Failure;

use crate::chart::{self, Bar, Panel};
use crate::figure::{LEGEND, grouped};
use crate::libraries::{self, Library, OURS};
use crate::measure::Measure;
use crate::results::{Measured, Results, Row, Setting};
use crate::workload::{self, Workload};

const HEAD: &str = "# Comparison with other lock libraries

`cargo run --release --manifest-path benches/peers/Cargo.toml --features redisson` measures everything again and writes this file.

Every library does the same work on one Redis server, with the same expiry. It runs in separate processes, and is used
as its documentation recommends. distributed-lock-redis cannot wait, so the harness retries it every 10 ms, and it restarts
redlock whenever that gives up. redisson, a crate unrelated to the Java library, is left out where tasks would exhaust its pool.
The server has one core, and all clients share the others. Workloads run on loopback unless their title names a round trip.
Ratios divide a figure by lockattr's. The `redis-rs` rows use no lock library, and do not compete.

";

/// A high rate on a contended key can hide that some callers starve, so it is shown beside the longest wait.
const CHARTED: [(&str, Measure); 6] = [
    ("processes-2ms", Measure::Rate),
    ("processes-2ms", Measure::LongestWait),
    ("both-2ms", Measure::Rate),
    ("both-2ms", Measure::LongestWait),
    ("cycle", Measure::Cycle),
    ("keys", Measure::Rate),
];
/// These only help to find where time goes, so the page leaves them out.
const UNPUBLISHED: [&str; 3] = ["few-keys", "new-keys", "redis-rs on a thread"];

pub(crate) fn write(results: &Results, directory: &Path) -> Result<(), Failure> {
    let mut results = results.clone();
    results.workloads.retain(|name, _| !UNPUBLISHED.contains(&&**name));
    for measured in results.workloads.values_mut() {
        measured.rows.retain(|row| !UNPUBLISHED.contains(&&*row.library));
    }
    fs::create_dir_all(directory)?;
    fs::write(directory.join("README.md"), text(&results))?;
    let panels = CHARTED.iter().filter_map(|&(name, measure)| {
        Some(panel(
            workload::ALL.iter().find(|workload| workload.name == name)?,
            results.workloads.get(name)?,
            measure,
        ))
    });
    chart::write(&panels.collect::<Vec<_>>(), directory)
}

/// The best library comes first.
fn panel(workload: &Workload, measured: &Measured, measure: Measure) -> Panel {
    let label = |row: &Row| match &*row.library {
        "redisson" => "redisson (Rust, not Java's)".to_owned(),
        name => format!("{name} ({})", language(row)),
    };
    let mut bars: Vec<_> = measured.rows.iter().filter_map(|row| Bar::of(label(row), row, measure)).collect();
    bars.sort_by(|one, other| one.figure.median.total_cmp(&other.figure.median));
    if measure.more_is_better() {
        bars.reverse();
    }
    let place = if workload.delay.is_zero() { "Redis on loopback, no work" } else { "Redis" };
    Panel { title: workload.title.to_owned(), place: place.to_owned(), measure, bars }
}

/// How to read the tables, when and where the results were measured, and the chart.
pub(crate) fn overview(results: &Results) -> String {
    let all = |field: fn(&Setting) -> &str, separator| {
        let values: BTreeSet<_> =
            results.workloads.values().map(|measured| field(&measured.setting)).collect();
        Vec::from_iter(values).join(separator)
    };
    let range = |field| {
        let values = all(field, " ");
        match values.split_once(' ').zip(values.rsplit_once(' ')) {
            Some(((least, _), (_, most))) => format!("{least} to {most}"),
            None => values,
        }
    };
    let ours =
        results.workloads.values().flat_map(|measured| &measured.rows).filter(|row| row.library == OURS);
    let versions = Vec::from_iter(ours.map(|row| &*row.version).collect::<BTreeSet<_>>()).join(" and ");
    format!(
        "{LEGEND}\n\nMeasured with lockattr {versions} on {}, on {}. When idle, the near proxy added {} ms, and the far one {} ms.\nServers: {}.\n\n\
         ![Overview][overview]\n\n[overview]: overview.svg\n",
        all(|setting| &setting.date, " and "),
        all(|setting| &setting.machine, " or "),
        range(|setting| &setting.near_delay),
        range(|setting| &setting.far_delay),
        all(|setting| &setting.server, ", "),
    )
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
    let mut text = table_head(workload, "library | language");
    let competes = |row: &Row| library(row).is_some_and(|library| library.waits);
    for row in &measured.rows {
        let version = if row.library == OURS { "" } else { &row.version };
        write!(text, "| {} | {} |", format!("{} {version}", row.library).trim_end(), language(row)).ok();
        if let Some(reason) = &row.skip_reason {
            writeln!(text, " skipped: {reason} |").ok();
            continue;
        }
        let others = || measured.rows.iter().filter(|other| other.library != row.library);
        for &measure in workload.measures {
            let Some(figure) = row.figure(measure) else {
                text += " – |";
                continue;
            };
            let rivals = others().filter(|other| competes(row) && competes(other));
            let rivals: Vec<_> = rivals.filter_map(|other| other.figure(measure)).collect();
            let ours = others().find(|other| other.library == OURS).and_then(|ours| ours.figure(measure));
            let ratio = ours.map_or_default(|ours| figure.ratio_to(ours));
            write!(text, " {}{ratio} |", figure.cell(&rivals)).ok();
        }
        text += "\n";
    }
    text
}

/// A workload's heading, and the head of its table, whose first two columns are `labels`.
pub(crate) fn table_head(workload: &Workload, labels: &str) -> String {
    let Workload { title, text, measures, .. } = workload;
    let titles: Vec<_> = measures.iter().map(|measure| measure.title()).collect();
    format!(
        "\n## {title}\n\n{text}\n\n| {labels} | {} |\n|---|---|{}\n",
        titles.join(" | "),
        "--:|".repeat(titles.len())
    )
}

fn library(row: &Row) -> Option<&'static Library> {
    libraries::ALL.iter().find(|library| library.name == row.library)
}

fn language(row: &Row) -> String {
    library(row).map_or_default(|library| format!("{:?}", library.language))
}

/// Counts how often two tasks were inside at once in rounds where nobody held the lock beyond its expiry.
fn overlaps(results: &Results) -> String {
    let mut text =
        "\n## Two holders at once\n\nCounted in all rounds above in which nobody held the lock for longer \
        than its expiry.\n\n| | calls | entered while another task had the lock |\n|---|--:|--:|\n"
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

//! Sums the runs of `runs.tsv` for `RESULTS.md`. A test of the manual also uses this file, so it needs only `std`.

use std::collections::HashMap;
use std::fmt::Write as _;

const TERMS: &str = "## The data

[runs.tsv](runs.tsv) has a line for each run, and the [README](README.md) describes the scenarios.

- An **overlap** means that two callers considered one lock valid at once, or more callers than it has permits.
- Each holder writes to two registers. One checks fencing tokens, and a **stale write** reaches it after a later
  holder's. The other checks nothing, so such a write causes a **lost update**.
- An **orphan** is a lease that stays in the store after its call has ended, or after a cancelled call has settled.
- A **takeover** lasts from a holder's death until the next grant of its key.
- A **stop after a pause** lasts from the moment a process resumes until it cancels the body whose lock has expired.

`cargo test --all-features --test torture -- --write tests/torture/RESULTS.md` writes both files.
";

/// A run's cells, by their columns.
pub(crate) type Run<'a> = HashMap<&'a str, &'a str>;

/// The runs on real stores, and those on the stores that were broken to test the checker.
pub(crate) fn parse(data: &str) -> (Vec<Run<'_>>, Vec<Run<'_>>) {
    let mut lines = data.lines().map(|line| line.split('\t'));
    let columns = lines.next().expect("a header");
    lines
        .map(|cells| columns.clone().zip(cells).collect::<Run<'_>>())
        .partition(|run| !run["store"].starts_with("broken:"))
}

pub(crate) fn sum(runs: &[Run<'_>], column: &str) -> u64 {
    runs.iter().map(|run| run[column].parse::<u64>().expect("a count")).sum()
}

/// The fault of a run, without the kind of its load.
fn fault<'a>(run: &Run<'a>) -> &'a str {
    run["fault"].split(',').next().unwrap_or_default()
}

/// The runs with each value of `key`, in the order of their first appearance.
fn group<'a>(runs: &[Run<'a>], key: impl Fn(&Run<'a>) -> &'a str) -> Vec<(&'a str, Vec<Run<'a>>)> {
    let mut groups: Vec<(&str, Vec<Run<'_>>)> = Vec::new();
    for run in runs {
        match groups.iter_mut().find(|(name, _)| *name == key(run)) {
            Some((_, group)) => group.push(run.clone()),
            None => groups.push((key(run), vec![run.clone()])),
        }
    }
    groups
}

/// `origin` is the sentence that says what was measured, and when.
pub(crate) fn page(data: &str, origin: &str) -> String {
    let (runs, broken) = parse(data);
    let faults = group(&runs, fault);
    let has_failed = |run: &&Run<'_>| run["result"].starts_with("**");

    let mut causes = String::new();
    let mut table = String::new();
    let mut harmless = Vec::new();
    for (name, runs) in &faults {
        let [grants, overlaps, lost] = ["grants", "overlaps", "lost updates"].map(|column| sum(runs, column));
        let what = runs[0]["what happens"];
        let stores = group(runs, |run| run["store"]).len();
        _ = writeln!(table, "| `{name}` | {what} | {stores} | {grants} | {overlaps} | {lost} |");
        if overlaps > 0 {
            _ = writeln!(causes, "  - {what}");
        } else {
            harmless.extend_from_slice(runs);
        }
    }

    format!(
        "# Fault tests

Real processes lock on real stores while they and their servers are killed, stalled and disconnected. In {} runs
with {} grants, the tests show this:

- **A lock had two holders only when:**
{causes}- In the other {} scenarios, it never had. But a stalled process can write late, which lost {} updates without fencing.
- Fencing rejected {} of the {} stale writes.
- The checker caught {} of {} stores that were broken on purpose, and {} of the real stores' runs failed.

{origin}

## By fault

| Fault | What happens | Stores | Grants | Overlaps | Lost updates |
|---|---|--:|--:|--:|--:|
{table}
{TERMS}",
        runs.len(),
        sum(&runs, "grants"),
        group(&harmless, fault).len(),
        sum(&harmless, "lost updates"),
        sum(&runs, "stale writes") - sum(&runs, "stale writes applied"),
        sum(&runs, "stale writes"),
        broken.len() - broken.iter().filter(has_failed).count(),
        broken.len(),
        runs.iter().filter(has_failed).count(),
    )
}

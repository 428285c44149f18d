//! A figure that the README repeats matches its source.

#[path = "../../torture/summary.rs"]
mod summary;

use super::{read, root};

/// The numbers of two or more digits in a page's section.
fn figures(page: &str, heading: &str) -> Vec<String> {
    let text = read(&root().join(page));
    let section = text.split("\n## ").find(|section| section.starts_with(heading)).expect("the section");
    let words = section.split_whitespace().map(|word| word.trim_end_matches(['.', ',']));
    words
        .filter(|word| word.len() > 1 && word.starts_with(|c: char| c.is_ascii_digit()))
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_headline_figures_match_the_measurements() {
    let results = ["databases", "peers"]
        .map(|name| read(&root().join(format!("docs/reference/measurements/{name}/README.md"))))
        .concat();
    for figures in [figures("README.md", "Speed"), figures("docs/reference/measurements.md", "Speed")] {
        assert!(figures.len() >= 3, "{figures:?}");
        for figure in figures {
            let measured = results.split([' ', '*']).any(|word| word == figure);
            assert!(
                measured,
                "{figure} is not in docs/reference/measurements; take over the figures of the last run"
            );
        }
    }
}

#[test]
fn the_readme_figures_match_the_fault_tests() {
    let data = read(&root().join("tests/torture/runs.tsv"));
    let (runs, _) = summary::parse(&data);
    assert_eq!(figures("README.md", "How it is tested"), [summary::sum(&runs, "stale writes").to_string()]);
    assert_eq!(summary::sum(&runs, "stale writes applied"), 0);

    // Lost data, a clock that jumps ahead, and an operator.
    let causes = ["file-delete", "server-forgets", "server-evicts", "clock-forward", "force"];
    for run in runs.iter().filter(|run| run["overlaps"] != "0") {
        assert!(causes.contains(&run["fault"]), "two holders in {run:?}");
    }

    let results = read(&root().join("tests/torture/RESULTS.md"));
    let origin = results.lines().find(|line| line.starts_with("Measured with")).expect("the origin");
    assert_eq!(results, summary::page(&data, origin));
}

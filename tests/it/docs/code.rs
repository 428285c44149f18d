//! The code in the manual is the code that the tests run.

use std::io::{Read as _, Seek as _};

use super::{pages, read, root};

#[test]
fn pages_with_unix_signals_work_on_windows() {
    let texts: Vec<String> = pages().iter().map(|page| read(page)).collect();
    let mut examples = 0;
    for text in &texts {
        for block in text.split("```").filter(|block| block.contains("use tokio::signal::unix")) {
            examples += 1;
            assert!(block.lines().next().unwrap().contains("ignore"), "add `ignore-windows` to {block}");
            assert!(text.contains("On Windows"), "say what to write on Windows instead of {block}");
        }
    }
    assert_ne!(examples, 0);
}

/// Asserts that `page` contains the source file, without its module comment.
#[track_caller]
fn assert_page_contains_source(page: &str, file: &str) {
    let source = read(&root().join(file));
    let (_, code) = source.split_once("\n\n").expect("a module comment");
    assert!(read(&root().join(page)).contains(code), "{page} differs from {file}");
}

#[test]
fn the_readme_example_serializes_two_processes() {
    assert_page_contains_source("README.md", "examples/index.rs");
    assert_page_contains_source("src/front.md", "examples/index.rs");

    let directory = tempfile::tempdir().unwrap();
    let mut output = tempfile::tempfile().unwrap();
    let run = || {
        let mut rebuild = crate::programs::example("index");
        rebuild
            .env("LOCKATTR_URL", format!("sqlite:{}", directory.path().join("locks.db").display()))
            .stdout(output.try_clone().unwrap())
            .spawn()
            .unwrap()
    };
    for mut rebuild in [run(), run()] {
        assert!(rebuild.wait().unwrap().success());
    }
    let mut printed = String::new();
    output.rewind().unwrap();
    output.read_to_string(&mut printed).unwrap();
    assert_eq!(printed, "shop 7: rebuilding\nshop 7: done\n".repeat(2));
    assert!(read(&root().join("README.md")).contains(&printed));
}

#[test]
fn the_custom_store_guide_matches_the_tested_store() {
    assert_page_contains_source("docs/reference/stores/custom.md", "tests/it/stores/shelf.rs");
}

#[test]
fn the_guides_match_their_tested_code() {
    for file in ["connect", "with_sqlx"] {
        assert_page_contains_source(
            "docs/reference/other-drivers.md",
            &format!("tests/consumers/drivers/{file}.rs"),
        );
    }
    assert_page_contains_source(
        "docs/guide/transactions-and-streams.md", "tests/on_servers/pin/unit/guide.rs",
    );
    assert_page_contains_source("docs/guide/duplicate-work.md", "tests/on_servers/recipes/token/guide.rs");
    assert_page_contains_source("docs/guide/web-services.md", "tests/on_servers/recipes/background/guide.rs");
    assert_page_contains_source("docs/guide/web-services.md", "tests/on_servers/recipes/disconnect/guide.rs");
    assert_page_contains_source(
        "docs/reference/web-frameworks.md",
        "tests/on_servers/recipes/request_transaction/guide.rs",
    );
    assert_page_contains_source("docs/guide/fencing.md", "tests/on_servers/recipes/fencing/guide.rs");
    assert_page_contains_source("docs/guide/duplicate-work.md", "tests/on_servers/recipes/webhook/guide.rs");
    assert_page_contains_source("docs/guide/lock-types.md", "tests/on_servers/recipes/strict_limit/guide.rs");
    assert_page_contains_source("docs/guide/leader-election.md", "tests/on_servers/recipes/leader/guide.rs");
    assert_page_contains_source(
        "docs/reference/monitoring.md",
        "tests/on_servers/recipes/dashboard/guide.rs",
    );
    assert_page_contains_source("docs/reference/operations.md", "tests/on_servers/recipes/frozen/guide.rs");
    assert_page_contains_source(
        "docs/reference/moving-from-another-lock.md",
        "tests/on_servers/migration/both_locks.rs",
    );
    assert_page_contains_source("docs/guide/web-services.md", "tests/it/graceful_shutdown/guide.rs");
}

#[test]
fn the_pinning_statements_are_those_of_the_tested_drivers() {
    let page = read(&root().join("docs/reference/other-drivers.md"));
    let drivers = [("SeaORM", "sea_orm"), ("tokio-postgres", "deadpool"), ("diesel-async", "diesel")];
    for (driver, file) in drivers {
        let row = page.lines().find(|line| line.starts_with('|') && line.contains(driver)).expect("a row");
        let source = read(&root().join(format!("tests/consumers/drivers/with_{file}.rs")));
        assert!(source.contains(row.split('`').nth(1).unwrap()), "{row}");
    }
}

#[test]
fn the_jobs_guide_matches_its_example() {
    let excerpts = ["scheduled", "operating"]
        .map(|page| code_blocks(&format!("docs/guide/{page}-jobs.md"), "rust,ignore"))
        .concat();
    for (example, count) in [("nightly_job", 1), ("tenant_syncs", 3)] {
        let source = read(&root().join(format!("examples/{example}.rs")));
        assert_eq!(excerpts.iter().filter(|excerpt| source.contains(*excerpt)).count(), count, "{example}");
    }
    assert_page_contains_source(
        "docs/guide/operating-jobs.md",
        "tests/on_servers/recipes/missed_run/guide.rs",
    );
}

#[test]
fn every_alert_explains_itself_and_has_a_remedy_in_the_manual() {
    let page = read(&root().join("docs/reference/troubleshooting.md"));
    let files =
        ["alerts", "job-alerts"].map(|name| read(&root().join(format!("examples/prometheus/{name}.yml"))));
    let rules: Vec<_> = files.iter().flat_map(|file| file.split("- alert: ").skip(1)).collect();
    assert_eq!(rules.len(), 10);

    for rule in rules {
        let name = rule.lines().next().unwrap();
        assert!(
            ["severity: ", "summary: ", "description: "].iter().all(|field| rule.contains(field)),
            "{name}"
        );
        assert!(
            page.lines().any(|line| line.starts_with('|') && line.contains(&format!("`{name}`"))),
            "{name}"
        );
    }
}

/// The contents of a page's code blocks in `language`.
fn code_blocks(page: &str, language: &str) -> Vec<String> {
    let text = read(&root().join(page));
    let blocks = text.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    blocks.filter(|(name, _)| *name == language).map(|(_, code)| code.to_owned()).collect()
}

#[test]
fn the_tutorial_is_its_example() {
    let source = read(&root().join("examples/shop.rs"));
    let (_, code) = source.split_once("\n\n").expect("a module comment");
    assert_eq!(code_blocks("docs/guide/tutorial.md", "rust,ignore").join("\n"), code);
}

#[test]
fn every_option_of_the_attribute_has_an_example() {
    let page = "src/distributed_lock.md";
    let examples = code_blocks(page, "rust").concat();
    let text = read(&root().join(page));
    let table = text.split("\n# ").find(|section| section.starts_with("Options")).expect("the section");
    let rows = table.lines().filter(|line| line.starts_with("| ["));
    let options: Vec<_> =
        rows.flat_map(|row| row.split(" | ").next().unwrap().split('`').skip(1).step_by(2)).collect();
    assert!(options.len() >= 24, "{options:?}");
    for option in options {
        let is_shown = [" =", ",", ")"].iter().any(|end| examples.contains(&format!("{option}{end}")));
        assert!(is_shown, "{page} has no example of `{option}`");
    }
}

#[test]
fn every_recipe_that_handles_sigterm_handles_ctrl_c() {
    for page in pages() {
        for code in read(&page).split("```").skip(1).step_by(2) {
            assert!(!code.contains("terminate.recv()") || code.contains("ctrl_c()"), "{}", page.display());
        }
    }
}

//! What doc tests do not check: links, and text copied from elsewhere.

#[path = "../torture/summary.rs"]
mod summary;

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

/// The Markdown files of the manual.
fn pages() -> Vec<PathBuf> {
    let files = [
        "README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md", "src/distributed_lock.md",
        "src/front.md",
    ];
    let mut pages: Vec<_> = files.iter().map(|file| root().join(file)).collect();
    let mut directories = vec![root().join("docs")];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                pages.push(path);
            }
        }
    }
    assert!(pages.len() > 10, "{pages:?}");
    pages
}

/// The text without its code blocks, where brackets are not links.
fn strip_code_blocks(text: &str) -> String {
    let mut is_code = false;
    let mut lines = Vec::new();
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            lines.push(line);
        }
    }
    lines.join("\n")
}

/// The targets of all inline links and link reference definitions.
fn link_targets(text: &str) -> Vec<String> {
    let prose = strip_code_blocks(text);
    let inline = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let defined = prose
        .lines()
        .filter(|line| line.starts_with('['))
        .filter_map(|line| line.split_once("]: ").map(|(_, target)| target));
    inline.chain(defined).map(str::to_owned).collect()
}

/// The URL fragment that links to a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().chars().filter_map(|c| match c {
        ' ' => Some('-'),
        c if c.is_alphanumeric() || c == '-' || c == '_' => Some(c.to_ascii_lowercase()),
        _ => None,
    });
    kept.collect()
}

/// Describes the link if it is broken. URLs and links to API items are not checked.
fn check_link(page: &Path, target: &str) -> Option<String> {
    let is_item = !target.contains(['.', '/', '#']);
    if target.contains("://") || target.contains("::") || is_item {
        return None;
    }
    let (file, heading) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    let is_there = path.exists()
        && (heading.is_empty()
            || strip_code_blocks(&read(&path))
                .lines()
                .any(|line| line.starts_with('#') && anchor(line) == heading));
    (!is_there).then(|| format!("{} links to {target}", page.display()))
}

#[test]
fn every_relative_link_leads_to_a_file_and_its_heading() {
    let dead: Vec<_> = pages()
        .iter()
        .flat_map(|page| link_targets(&read(page)).into_iter().filter_map(|target| check_link(page, &target)))
        .collect();
    assert!(dead.is_empty(), "{dead:#?}");
}

/// crates.io would resolve them against the crate's folder in the repository.
#[test]
fn the_cli_readme_has_no_relative_links() {
    let links = link_targets(&read(&root().join("lockattr-cli/README.md")));

    assert!(!links.is_empty());
    assert!(links.iter().all(|link| link.starts_with("https://")), "{links:?}");
}

#[test]
fn a_dead_link_is_found() {
    let page = root().join("README.md");
    let text = "[a](docs/none.md) [b](docs/concepts.md#none)\n```\n[c](none.md)\n```\n\n[d]: none.md\n[e]: docs/concepts.md#choosing-timeouts\n";
    let found: Vec<_> =
        link_targets(text).into_iter().filter(|target| check_link(&page, target).is_some()).collect();
    assert_eq!(found, ["docs/none.md", "docs/concepts.md#none", "none.md"]);
}

/// Maps each page that rustdoc renders to its path there.
fn rustdoc_pages() -> BTreeMap<PathBuf, String> {
    let mut pages = vec![
        ("src/front.md", "crate".to_owned()),
        ("docs/README.md", "crate::guide".to_owned()),
        ("src/distributed_lock.md", "macro@crate::distributed_lock".to_owned()),
    ];
    let guide = read(&root().join("src/guide.rs"));
    let mut parents = vec!["crate::guide"];
    for line in guide.split_once("\npages! {").unwrap().1.lines().map(str::trim) {
        if let Some((name, rest)) = line.split_once(": \"") {
            pages.push((rest.split_once('"').unwrap().0, format!("{}::{name}", parents.join("::"))));
            if line.ends_with('{') {
                parents.push(name);
            }
        } else if let Some(name) = line.strip_suffix(" {") {
            parents.push(name);
        } else if line == "}" {
            parents.pop();
        }
    }
    pages.into_iter().map(|(file, path)| (root().join(file).canonicalize().unwrap(), path)).collect()
}

#[test]
fn every_page_is_rendered_by_rustdoc() {
    let rendered = rustdoc_pages();
    for page in pages().iter().filter(|page| page.starts_with(root().join("docs"))) {
        assert!(
            rendered.contains_key(&page.canonicalize().unwrap()),
            "add {} to src/guide.rs",
            page.display()
        );
    }
}

#[test]
fn links_reach_the_same_page_in_the_repository_and_in_rustdoc() {
    let rendered = rustdoc_pages();
    let links = read(&root().join("src/guide/links.md"));
    for page in rendered.keys() {
        let (name, text) = (page.display(), strip_code_blocks(&read(page)));
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let is_page = target.contains(".md") && !target.contains("://");
            assert!(
                !is_page,
                "{name}: rustdoc cannot follow ({target}); use a label from src/guide/links.md"
            );
        }
        for (label, _) in links.lines().filter_map(|line| line.split_once(": ")) {
            let is_used = text.split('`').step_by(2).any(|text| text.contains(label));
            assert!(!is_used || text.contains(&format!("\n{label}: ")), "{name}: define {label} at the end");
        }
        for (label, target) in text.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: ")) {
            if !target.contains(".md") || target.contains("://") {
                continue;
            }
            let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
            let file = page.parent().unwrap().join(file).canonicalize().ok();
            let path = file.and_then(|file| rendered.get(&file));
            let path = path.unwrap_or_else(|| panic!("{name}: {target} is not in src/guide.rs"));
            let expected = format!("[{label}]: {path}{anchor}");
            assert!(
                links.lines().any(|line| line == expected),
                "{name}: src/guide/links.md needs `{expected}`"
            );
        }
    }
}

#[test]
fn rustdoc_embeds_the_current_version_of_every_image() {
    let guide = read(&root().join("src/guide.rs"));
    let mut images = Vec::new();
    for page in pages() {
        let text = strip_code_blocks(&read(&page));
        let linked = text.split("![").skip(1).filter_map(|rest| Some(rest.split_once(']')?.1));
        for target in linked {
            let label = target.split_inclusive(']').next().unwrap();
            let file = text.lines().find_map(|line| line.strip_prefix(label)?.strip_prefix(": "));
            let file = file.unwrap_or_else(|| {
                panic!("{}: rustdoc cannot show an image without a label", page.display())
            });
            images.push(page.with_file_name(file));
        }
    }
    assert_ne!(images.len(), 0);
    for image in images {
        let link = image.with_extension("link");
        let encoded = data_encoding::BASE64.encode(read(&image).as_bytes());
        assert!(
            read(&link).ends_with(&format!(",{encoded}\n")),
            "{} is outdated; it must end with the image in Base64",
            link.display()
        );
        let path = link.strip_prefix(root()).unwrap().to_string_lossy().replace('\\', "/");
        assert!(guide.contains(&path), "add {path} to src/guide.rs");
    }
}

/// Otherwise the API documentation cannot be built from the package.
#[test]
fn the_package_includes_the_guide_pages() {
    let output = Command::new(env!("CARGO"))
        .args(["package", "--package", "lockattr", "--list", "--allow-dirty", "--offline"])
        .current_dir(root())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let files = String::from_utf8_lossy(&output.stdout).replace('\\', "/");
    let guide = read(&root().join("src/guide.rs"));
    let paths = guide.split('"').map(|text| text.trim_start_matches("../"));
    let pages: Vec<_> = paths.filter(|text| text.starts_with("docs/")).collect();
    assert!(pages.len() > 8, "{pages:?}");
    for page in pages {
        assert!(files.lines().any(|file| file == page), "{page} is not in the package: {files}");
    }
}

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
        rebuild.current_dir(&directory).stdout(output.try_clone().unwrap()).spawn().unwrap()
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
    assert_page_contains_source("docs/stores/custom.md", "tests/it/stores/shelf.rs");
}

#[test]
fn the_guides_match_their_tested_code() {
    for file in ["connect", "with_sqlx"] {
        assert_page_contains_source(
            "docs/guides/other-drivers.md",
            &format!("tests/consumers/drivers/{file}.rs"),
        );
    }
    assert_page_contains_source(
        "docs/guides/transactions-and-streams.md",
        "tests/on_servers/pin/unit/guide.rs",
    );
    assert_page_contains_source("docs/guides/duplicate-work.md", "tests/on_servers/recipes/token/guide.rs");
    assert_page_contains_source(
        "docs/guides/web-services.md",
        "tests/on_servers/recipes/background/guide.rs",
    );
    assert_page_contains_source(
        "docs/guides/web-services.md",
        "tests/on_servers/recipes/disconnect/guide.rs",
    );
    assert_page_contains_source(
        "docs/guides/web-services.md",
        "tests/on_servers/recipes/request_transaction/guide.rs",
    );
    assert_page_contains_source("docs/fencing.md", "tests/on_servers/recipes/fencing/guide.rs");
    assert_page_contains_source("docs/guides/duplicate-work.md", "tests/on_servers/recipes/webhook/guide.rs");
    assert_page_contains_source(
        "docs/guides/lock-types.md",
        "tests/on_servers/recipes/strict_limit/guide.rs",
    );
    assert_page_contains_source("docs/guides/leader-election.md", "tests/on_servers/recipes/leader/guide.rs");
    assert_page_contains_source("docs/monitoring.md", "tests/on_servers/recipes/dashboard/guide.rs");
    assert_page_contains_source("docs/operations.md", "tests/on_servers/recipes/frozen/guide.rs");
    assert_page_contains_source("docs/guides/migration.md", "tests/on_servers/migration/both_locks.rs");
    assert_page_contains_source("docs/guides/web-services.md", "tests/it/graceful_shutdown/guide.rs");
}

#[test]
fn the_pinning_statements_are_those_of_the_tested_drivers() {
    let page = read(&root().join("docs/guides/other-drivers.md"));
    let drivers = [("SeaORM", "sea_orm"), ("tokio-postgres", "deadpool"), ("diesel-async", "diesel")];
    for (driver, file) in drivers {
        let row = page.lines().find(|line| line.starts_with('|') && line.contains(driver)).expect("a row");
        let source = read(&root().join(format!("tests/consumers/drivers/with_{file}.rs")));
        assert!(source.contains(row.split('`').nth(1).unwrap()), "{row}");
    }
}

#[test]
fn the_jobs_guide_matches_its_example() {
    let excerpts = code_blocks("docs/guides/scheduled-jobs.md", "rust,ignore");
    assert_eq!(excerpts.len(), 1);
    assert!(read(&root().join("examples/nightly_job.rs")).contains(&excerpts[0]), "{excerpts:?}");
    assert_page_contains_source(
        "docs/guides/operating-jobs.md",
        "tests/on_servers/recipes/missed_run/guide.rs",
    );

    let example = read(&root().join("examples/tenant_syncs.rs"));
    let excerpts = code_blocks("docs/guides/operating-jobs.md", "rust,ignore");
    assert_eq!(excerpts.iter().filter(|excerpt| example.contains(*excerpt)).count(), 3);
}

#[test]
fn every_alert_explains_itself_and_has_a_remedy_in_the_manual() {
    let page = read(&root().join("docs/troubleshooting.md"));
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
    assert_eq!(code_blocks("docs/tutorial.md", "rust,ignore").join("\n"), code);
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

/// The repository cannot follow a link to an API item, so each needs a label that leads to the item's source there.
#[test]
fn the_attributes_links_to_items_also_work_in_the_repository() {
    let text = strip_code_blocks(&read(&root().join("src/distributed_lock.md")));
    let items = read(&root().join("src/guide/items.md"));
    for target in link_targets(&text) {
        assert!(target.starts_with(['#', '.']) || target.starts_with("https:"), "{target}");
    }
    for (name, rest) in text.split("[`").skip(1).filter_map(|rest| rest.split_once(']')) {
        let definition = format!("[`{name}]: ");
        assert!(
            rest.starts_with(['(', '[']) || text.contains(&definition) && items.contains(&definition),
            "{definition}"
        );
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
        .map(|name| read(&root().join(format!("docs/measurements/{name}/README.md"))))
        .concat();
    for figures in [figures("README.md", "When to use it"), figures("docs/measurements.md", "Speed")] {
        assert!(figures.len() >= 3, "{figures:?}");
        for figure in figures {
            let measured = results.split([' ', '*']).any(|word| word == figure);
            assert!(measured, "{figure} is not in docs/measurements; take over the figures of the last run");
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
